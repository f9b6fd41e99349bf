// Runs `ottla` processes on loopback.

import { type ChildProcess, spawn } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { closeSync, openSync, readFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { homedir } from 'node:os'
import { dirname, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'

const START_TIMEOUT_MS = 120_000

export const OTTLA = resolve(process.env.OTTLA_BIN ?? `${homedir()}/.cache/ottla/target/release/ottla`)

/** Proxy settings and credentials of the caller are not inherited. */
export const ENVIRONMENT = {
  PATH: process.env.PATH,
  AWS_ACCESS_KEY_ID: 'test',
  AWS_SECRET_ACCESS_KEY: 'test',
  AWS_EC2_METADATA_DISABLED: 'true',
}

let nextPort = randomInt(10_000, 19_000)

/** HOST:PORT below the ephemeral range, so that no outgoing connection takes the port during a restart. */
export async function freeAddress(): Promise<string> {
  for (;;) {
    const port = nextPort++
    // All test suites reserve a port by holding the UDP port of the same number.
    const reservation = createSocket('udp4').unref()
    const reserved = once(reservation, 'listening').catch(() => false)
    reservation.bind(port, '127.0.0.1')
    if (!(await reserved)) continue
    const probe = createServer().listen(port, '127.0.0.1')
    if (await once(probe, 'listening').catch(() => false)) {
      await once(probe.close(), 'close')
      return `127.0.0.1:${port}`
    }
  }
}

export async function responds(url: string, headers = {}): Promise<boolean> {
  const response = await fetch(url, { headers, signal: AbortSignal.timeout(5000) }).catch(() => undefined)
  await response?.body?.cancel()
  return response?.ok ?? false
}

export class Server {
  process?: ChildProcess
  private earlierPanics: string[] = []

  constructor(
    readonly logFile: string,
    private readonly args: string[],
    private readonly isReady: (server: Server) => Promise<boolean> | boolean,
    private readonly environment: Record<string, string> = {},
  ) {}

  get isRunning(): boolean {
    return this.process?.exitCode === null && this.process.signalCode === null
  }

  /** The output since the last start. */
  log(): string {
    return readFileSync(this.logFile, 'utf8')
  }

  /** The log lines that report a panic, from all runs. */
  panics(): string[] {
    const lines = this.process ? this.log().split('\n') : []
    return [...this.earlierPanics, ...lines.filter((line) => line.includes('panicked at'))]
  }

  /** Starts the server, also after `stop`, and waits until it is ready. */
  async start(): Promise<void> {
    this.earlierPanics = this.panics()
    const log = openSync(this.logFile, 'w')
    // setpriv ends the server if the test runner is killed.
    this.process = spawn('setpriv', ['--pdeathsig=KILL', OTTLA, ...this.args], {
      cwd: dirname(this.logFile),
      env: { ...ENVIRONMENT, ...this.environment },
      stdio: ['ignore', log, log],
    })
    closeSync(log)
    const deadline = Date.now() + START_TIMEOUT_MS
    for (let pause = 10; !(await this.isReady(this)); pause = Math.min(2 * pause, 200)) {
      if (!this.isRunning || Date.now() > deadline)
        throw new Error(`ottla ${this.args[0]} did not start:\n${this.log()}`)
      await sleep(pause)
    }
  }

  async stop(signal: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    if (this.isRunning && this.process?.kill(signal)) await once(this.process, 'exit')
  }
}
