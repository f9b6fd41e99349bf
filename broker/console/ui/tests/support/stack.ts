// Brokers, a schema registry, a Connect worker and a console, in a temporary directory.

import { execFile } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { ENVIRONMENT, freeAddress, OTTLA, responds, Server } from './server'

export type Properties = Record<string, string | number | boolean>
export type User = { username: string; password: string }

/** A super user, who may also administer Connect and the registry. */
export const ADMIN: User = { username: 'admin', password: 'admin-secret' }
/** Can sign in, but has no ACLs. Connect and the registry do not know this user. */
export const GUEST: User = { username: 'guest', password: 'guest-secret' }

const ADMIN_HEADERS = { authorization: `Basic ${btoa(`${ADMIN.username}:${ADMIN.password}`)}` }
const SCRAM = 'SCRAM-SHA-512'
const JAAS =
  'org.apache.kafka.common.security.scram.ScramLoginModule required ' +
  `username="${ADMIN.username}" password="${ADMIN.password}";`
const ADMIN_CLIENT = { 'security.protocol': 'SASL_PLAINTEXT', 'sasl.mechanism': SCRAM, 'sasl.jaas.config': JAAS }
const SECURED_BROKER = {
  'listener.security.protocol.map': 'CLIENT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT',
  'sasl.enabled.mechanisms': SCRAM,
  'sasl.mechanism.inter.broker.protocol': SCRAM,
  'sasl.mechanism.controller.protocol': SCRAM,
  'sasl.jaas.config': JAAS.replaceAll(ADMIN.username, 'node'),
  'ottla.scram.initial.users': [ADMIN, GUEST]
    .map((user) => `${SCRAM}=[name=${user.username},password=${user.password}]`)
    .join(';'),
  'authorizer.class.name': 'org.apache.kafka.metadata.authorizer.StandardAuthorizer',
  'super.users': `User:node;User:${ADMIN.username}`,
}

export interface StackOptions {
  brokers?: number
  secured?: boolean
  /** Whether to run the registry and a Connect worker. */
  services?: boolean
  broker?: Properties
  worker?: Properties
  workerEnvironment?: Record<string, string>
}

export class Stack {
  readonly directory = mkdtempSync(join(tmpdir(), 'ottla-console-'))
  readonly servers: Server[] = []
  /** Broker N is at index N - 1. */
  brokers: Server[] = []
  worker?: Server
  console!: Server
  /** The console's URL. */
  url = ''
  bootstrap = ''
  connectUrl = ''
  registryUrl = ''
  metricsUrls: string[] = []
  /** --bootstrap-server and --command-config, as the admin. */
  clientFlags: string[] = []

  constructor(private readonly options: StackOptions = {}) {}

  /** Starts the servers, runs `body`, and removes everything. Fails if a server has panicked. */
  async run(body: (stack: Stack) => Promise<void>): Promise<void> {
    try {
      await this.startBrokers()
      const flags = [...this.clientFlags, '--metrics-url', this.metricsUrls.join(',')]
      if (this.options.services) {
        await this.startWorker()
        flags.push('--connect-url', this.connectUrl, '--registry-url', this.registryUrl)
      }
      const { server, url } = await this.startConsole(flags)
      this.console = server
      this.url = url
      await body(this)
      const panics = this.servers.flatMap((server) => server.panics())
      if (panics.length > 0) throw new Error(`a server panicked:\n${panics.join('\n')}`)
    } finally {
      await Promise.all(this.servers.map((server) => server.stop()))
      rmSync(this.directory, { recursive: true })
    }
  }

  /** Runs a command such as `['topic', 'create', 'orders']` as the admin, and returns its output. */
  async cli(args: string[], input: string | Buffer = ''): Promise<string> {
    const running = promisify(execFile)(OTTLA, [...args, ...this.clientFlags], { env: ENVIRONMENT, maxBuffer: 1 << 28 })
    // A command may exit without reading its input.
    running.child.stdin?.on('error', () => {}).end(input)
    return (await running).stdout
  }

  /** Calls Connect's REST API as the admin. */
  connect<T>(method: string, path: string, body?: unknown): Promise<T> {
    return rest(method, this.connectUrl + path, body)
  }

  /** Calls the schema registry as the admin. */
  registry<T>(method: string, path: string, body?: unknown): Promise<T> {
    return rest(method, this.registryUrl + path, body)
  }

  /** Writes a properties file and returns its path. */
  write(name: string, properties: Properties): string {
    const path = join(this.directory, `${name}.properties`)
    const lines = Object.entries(properties).map(([key, value]) => `${key}=${value}\n`)
    writeFileSync(path, lines.join(''))
    return path
  }

  /** Starts a console with these flags and this content of --config. It stops with the stack. */
  async startConsole(flags: string[], config: Properties = {}): Promise<{ server: Server; url: string }> {
    const name = `console-${this.servers.length}`
    const args = ['console', '--listen', '127.0.0.1:0', '--config', this.write(name, config), ...flags]
    const urlOf = (server: Server) => /console is at (\S+)\n/.exec(server.log())?.[1] ?? ''
    const server = this.add(name, args, (server) => urlOf(server) !== '')
    await server.start()
    return { server, url: urlOf(server) }
  }

  private add(...[name, ...rest]: ConstructorParameters<typeof Server>): Server {
    const server = new Server(join(this.directory, `${name}.log`), ...rest)
    this.servers.push(server)
    return server
  }

  private restLogin(): Properties {
    if (!this.options.secured) return {}
    return { 'ottla.rest.password.file': this.write('passwords', { [ADMIN.username]: ADMIN.password }) }
  }

  private async startBrokers(): Promise<void> {
    const { brokers = 1, secured, services } = this.options
    const nodes = []
    for (let id = 1; id <= brokers; id++) {
      nodes.push({ id, client: await freeAddress(), controller: await freeAddress(), metrics: await freeAddress() })
    }
    this.bootstrap = nodes.map((node) => node.client).join(',')
    this.metricsUrls = nodes.map((node) => `http://${node.metrics}/metrics`)
    this.clientFlags = [
      '--bootstrap-server',
      this.bootstrap,
      '--command-config',
      this.write('admin', secured ? ADMIN_CLIENT : {}),
    ]
    if (services) this.registryUrl = `http://${await freeAddress()}`
    const voters = nodes.map((node) => `${node.id}@${node.controller}`).join(',')
    this.brokers = nodes.map(({ id, client, controller, metrics }) => {
      const registry = services &&
        id === 1 && {
          'process.roles': 'broker,controller,registry',
          'ottla.registry.config': this.write('registry', { listeners: this.registryUrl, ...this.restLogin() }),
        }
      const file = this.write(`broker-${id}`, {
        'process.roles': 'broker,controller',
        'node.id': id,
        'log.dirs': `data-${id}`,
        listeners: `CLIENT://${client},CONTROLLER://${controller}`,
        'listener.security.protocol.map': 'CLIENT:PLAINTEXT,CONTROLLER:PLAINTEXT',
        'inter.broker.listener.name': 'CLIENT',
        'controller.listener.names': 'CONTROLLER',
        'controller.quorum.voters': voters,
        'default.replication.factor': brokers,
        'offsets.topic.replication.factor': brokers,
        'transaction.state.log.replication.factor': brokers,
        'transaction.state.log.min.isr': 1,
        'group.initial.rebalance.delay.ms': 0,
        'ottla.memory.bytes': 256 << 20,
        'ottla.metrics.listener': metrics,
        ...registry,
        ...(secured && SECURED_BROKER),
        ...this.options.broker,
      })
      const isReady = async () =>
        (await responds(`http://${metrics}/health/ready`)) &&
        (!registry || responds(`${this.registryUrl}/subjects`, ADMIN_HEADERS))
      return this.add(`broker-${id}`, ['server', file], isReady)
    })
    await Promise.all(this.brokers.map((broker) => broker.start()))
  }

  private async startWorker(): Promise<void> {
    this.connectUrl = `http://${await freeAddress()}`
    const properties: Properties = {
      'bootstrap.servers': this.bootstrap,
      listeners: this.connectUrl,
      'group.id': 'connect-cluster',
      'key.converter': 'org.apache.kafka.connect.storage.StringConverter',
      'value.converter': 'org.apache.kafka.connect.json.JsonConverter',
      'value.converter.schemas.enable': false,
      'offset.flush.interval.ms': 500,
      'offset.storage.partitions': 1,
      'status.storage.partitions': 1,
      ...this.restLogin(),
    }
    for (const store of ['config', 'offset', 'status']) {
      properties[`${store}.storage.topic`] = `connect-${store}`
      properties[`${store}.storage.replication.factor`] = -1
    }
    for (const prefix of this.options.secured ? ['', 'admin.', 'consumer.', 'producer.'] : []) {
      for (const [key, value] of Object.entries(ADMIN_CLIENT)) properties[prefix + key] = value
    }
    const args = ['connect-distributed', this.write('worker', { ...properties, ...this.options.worker })]
    this.worker = this.add('worker', args, () => responds(`${this.connectUrl}/health`), this.options.workerEnvironment)
    await this.worker.start()
  }
}

async function rest<T>(method: string, url: string, body: unknown): Promise<T> {
  const headers = { ...ADMIN_HEADERS, 'content-type': 'application/json' }
  for (let delayMs = 50; ; delayMs *= 2) {
    const response = await fetch(url, { method, headers, body: JSON.stringify(body) })
    const text = await response.text()
    if (response.ok) return JSON.parse(text || 'null')
    // Connect refuses a change during the rebalance that follows the previous one.
    const isRebalancing = response.status === 409 && text.includes('rebalance')
    if (!isRebalancing || delayMs > 30_000) throw new Error(`${method} ${url}: ${response.status} ${text}`)
    await sleep(delayMs)
  }
}
