// From an alert to its record and its archived object, on a cluster with ACLs. The tests run in order.

import { createHash, generateKeyPairSync } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type AddressInfo } from 'node:net'
import type { Page } from '@playwright/test'
import { ADMIN, CSRF, expect, FULL, GUEST, screenshot, signIn, Stack, test as base } from './support'
import { Bucket } from './support/s3'

const RULE = 'INSERT INTO alerts SELECT payment, amount FROM payments WHERE amount > 1000'
const newKey = () => generateKeyPairSync('ed25519').privateKey.export({ type: 'pkcs8', format: 'pem' }).toString()
const objectKey = (directory: string, offset: number) =>
  `${directory}/payments/partition=0/payments+0+${`${offset}`.padStart(10, '0')}.json`
const manifestKey = (directory: string, sequence: number) =>
  `${directory}/_manifests/payments/0/${`${sequence}`.padStart(20, '0')}.json`

const test = base.extend<object, { bucket: Bucket; bank: Stack }>({
  bucket: [({}, use) => new Bucket().run(use), { scope: 'worker' }],
  bank: [
    ({}, use) => {
      const bank = new Stack({
        services: true,
        secured: true,
        broker: { 'log.retention.check.interval.ms': 200 },
        worker: {
          'ottla.rest.password.file': 'users.properties',
          'ottla.rest.admin.users': ADMIN.username,
          'ottla.rest.read.users': '*',
          'config.providers': 'env',
          'config.providers.env.class': 'org.apache.kafka.common.config.provider.EnvVarConfigProvider',
        },
        workerEnvironment: { RULE },
      })
      bank.write('users', { [ADMIN.username]: ADMIN.password, [GUEST.username]: GUEST.password })
      return bank.run(use)
    },
    { scope: 'worker' },
  ],
  baseURL: ({ bank }, use) => use(bank.url),
})
test.describe.configure({ mode: 'serial' })

/** Writes two records to each object, in a directory with the connector's name. */
function archive(bank: Stack, bucket: Bucket, name: string, keys: object) {
  return bank.connect('PUT', `/connectors/${name}/config`, {
    'connector.class': 'io.confluent.connect.s3.S3SinkConnector',
    topics: 'payments',
    's3.bucket.name': bucket.name,
    's3.region': 'us-east-1',
    'store.url': bucket.endpoint,
    'topics.dir': name,
    'format.class': 'io.confluent.connect.s3.format.json.JsonFormat',
    'flush.size': '2',
    'ottla.audit.enable': 'true',
    'ottla.audit.checkpoint.interval.ms': '2000',
    ...keys,
  })
}

function locate(bank: Stack, name: string, offset: number) {
  const path = `/connectors/${name}/audit/record?topic=payments&partition=0&offset=${offset}`
  return bank.connect<{ verdict: string; objects: { url: string | null }[] }>('GET', path)
}

async function checkpointed(bank: Stack, name: string) {
  await expect
    .poll(() => bank.connect('GET', `/connectors/${name}/audit`))
    .toMatchObject({ chains: [{ next_offset: 8 }] })
}

const step = (page: Page, name: string) => page.getByRole('region', { name })

async function openEvidence(page: Page, payment: string) {
  await page.goto('/#/rules/large-amount')
  await page.getByRole('row', { name: payment }).getByRole('link', { name: 'Evidence' }).click()
}

async function verify(page: Page) {
  await page.goto('/#/pipelines/signed/audit')
  await page.getByRole('button', { name: 'Verify archive' }).click()
  return step(page, 'Verification')
}

test.beforeAll(async ({ bank, bucket }) => {
  for (const topic of ['payments', 'alerts']) await bank.cli(['topic', 'create', topic])
  const payments = [12, 30, 8, 4999, 25, 61, 7, 19, 2500].map((amount, n) =>
    JSON.stringify({ payment: `pay-${n}`, card: 'card-4111', amount }),
  )
  await bank.cli(['topic', 'produce', 'payments'], payments.join('\n'))
  await bank.connect('PUT', '/connectors/large-amount/config', {
    'connector.class': 'SqlConnector',
    topics: 'payments',
    sql: '${env:RULE}',
  })
  await archive(bank, bucket, 'signed', { 'ottla.audit.key': newKey() })
  await checkpointed(bank, 'signed')
  await bank.cli(['topic', 'consume', 'alerts', '--follow', '-n', '2'])
})

test('an alert leads to its record and its object, and tampering shows', async ({ page, bank, bucket }) => {
  await signIn(page, bank)
  await openEvidence(page, 'pay-8')
  const archived = step(page, 'Archived object')
  await expect(archived).toContainText('Not archived yet.')
  await expect(await verify(page)).toContainText(/Verified\..*Every partition is complete/s)
  await step(page, 'Verification').scrollIntoViewIfNeeded()
  await screenshot(page, 'audit')

  await openEvidence(page, 'pay-3')
  const source = step(page, 'Source records')
  await expect(source).toContainText(/Only the worker can read the rule's statement.*pay-3.*card-4111/s)
  await page.getByLabel('Statement that raised this alert').fill(RULE)
  await page.getByRole('button', { name: 'Find its records' }).click()
  await expect(source).toContainText(/Reproduced\..*pay-3/s)
  const key = objectKey('signed', 2)
  const stored = await bucket.request('GET', key)
  expect(stored).toContain('pay-3')
  await expect(archived).toContainText(/Verified\..*Ed25519/)
  await expect(archived).toContainText(`s3://archive/${key}`)
  await expect(archived).toContainText(createHash('sha256').update(stored).digest('hex'))
  await screenshot(page, 'evidence')

  await bucket.request('PUT', key, stored.replace('4999', '1000'))
  await archived.getByRole('button', { name: 'Check again' }).click()
  await expect(archived).toContainText('Damaged. The object was changed')
  await screenshot(page, 'evidence-damaged')
  await expect(await verify(page)).toContainText(/Damaged\..*0000000002.json has been changed/s)
  await bucket.request('PUT', key, stored)
})

test('every record of a frame is shown and verified', async ({ page, bank, bucket }) => {
  await bank.connect('PUT', '/connectors/sums/config', {
    'connector.class': 'SqlConnector',
    topics: 'payments',
    sql: `INSERT INTO alerts SELECT payment, SUM(amount) OVER (PARTITION BY card ORDER BY _timestamp ROWS 4 PRECEDING) AS total
          FROM payments QUALIFY payment = 'pay-5'`,
  })
  await signIn(page, bank)
  await page.goto('/#/rules/sums')
  await page.getByRole('row', { name: 'pay-5' }).getByRole('link', { name: 'Evidence' }).click()
  const [source, archived] = [step(page, 'Source records'), step(page, 'Archived objects')]
  await expect(source).toContainText('Reproduced. The rule computes this alert from these 5 records.')
  await expect(source.getByRole('link')).toHaveText([1, 2, 3, 4, 5].map((offset) => `partition 0, offset ${offset}`))
  await expect(archived).toContainText('5 of 5 records verified')
  await screenshot(page, 'evidence-frame')

  const key = objectKey('signed', 0)
  const stored = await bucket.request('GET', key)
  await bucket.request('PUT', key, stored.replace('30', '31'))
  await archived.getByRole('button', { name: 'Check again' }).click()
  await expect(archived).toContainText(/4 of 5 records verified.*Damaged\..*Partition 0, offset 1\./s)
  await bucket.request('PUT', key, stored)
  await bank.connect('DELETE', '/connectors/sums')
})

test('a deleted or modified file affects only its own records', async ({ bank, bucket }) => {
  const cases: [key: string, edit: ((text: string) => string) | null, verdicts: string][] = [
    [objectKey('signed', 2), null, 'whole missing whole whole'],
    [manifestKey('signed', 0), null, 'missing whole whole whole'],
    [manifestKey('signed', 1), null, 'whole damaged whole whole'],
    [manifestKey('signed', 3), null, 'whole whole whole damaged'],
    [
      manifestKey('signed', 2),
      (text) => text.replace('"last_offset":5', '"last_offset":7'),
      'whole whole damaged whole',
    ],
    [manifestKey('signed', 3), (text) => text.replace('"key_id":"1"', '"key_id":"0"'), 'whole whole whole damaged'],
  ]
  for (const [key, edit, verdicts] of cases) {
    const stored = await bucket.request('GET', key)
    await bucket.request(edit ? 'PUT' : 'DELETE', key, edit?.(stored))
    const found = await Promise.all([0, 3, 4, 7].map((offset) => locate(bank, 'signed', offset)))
    expect(found.map(({ verdict }) => verdict).join(' '), key).toBe(verdicts)
    await bucket.request('PUT', key, stored)
  }
  await expect(locate(bank, 'signed', -1)).rejects.toThrow(': 400 ')
  await expect(locate(bank, 'large-amount', 0)).rejects.toThrow(': 404 ')
})

test('a user who may read only the alerts sees no source record', async ({ page, bank }) => {
  await bank.cli(['acl', 'create', '--principal', GUEST.username, '--topic', 'alerts', '--operation', 'read'])
  await signIn(page, bank, GUEST)
  await openEvidence(page, 'pay-3')
  await expect(step(page, 'Source record')).toContainText('Permission denied')
  await expect(step(page, 'Archived object')).toContainText('Verified.')
  await expect(page.locator('body')).not.toContainText('card-4111')
  await screenshot(page, 'evidence-denied')

  await page.goto('/#/rules/large-amount/edit')
  await expect(page.getByText('Only the worker can read the value of sql')).toBeVisible()
  await page.getByLabel('SQL', { exact: true }).fill('INSERT INTO alerts SELECT card FROM payments')
  await page.getByRole('button', { name: 'Run backtest' }).click()
  await expect(step(page, 'Backtest').getByRole('alert')).toContainText(/ACL|authoriz/i)
  await page.getByRole('button', { name: 'Update rule' }).click()
  await expect(page.locator('form').getByRole('alert')).toContainText(GUEST.username)
  await expect((await verify(page)).getByRole('alert')).toContainText(GUEST.username)
})

test('other archives get the verdict that they can prove', async ({ bank, bucket }) => {
  test.skip(!FULL)
  await archive(bank, bucket, 'by-card', {
    'ottla.start.from': 'payments:0:2',
    'partitioner.class': 'io.confluent.connect.storage.partitioner.FieldPartitioner',
    'partition.field.name': 'card',
  })
  await archive(bank, bucket, 'rotated', { 'ottla.audit.key': newKey() })
  await checkpointed(bank, 'by-card')
  expect(await locate(bank, 'by-card', 1)).toMatchObject({ verdict: 'not_covered' })
  expect(await locate(bank, 'by-card', 3)).toMatchObject({ verdict: 'consistent', objects: [{ url: null }] })

  await checkpointed(bank, 'rotated')
  await archive(bank, bucket, 'rotated', { 'ottla.audit.key': newKey(), 'ottla.audit.key.id': '2' })
  expect(await locate(bank, 'rotated', 3)).toMatchObject({ verdict: 'unproven' })
  expect(await bank.connect('POST', '/connectors/rotated/audit/verify')).toMatchObject({ verdict: 'unproven' })

  await archive(bank, bucket, 'lost', { 's3.bucket.name': 'absent' })
  await expect(locate(bank, 'lost', 3)).rejects.toThrow(': 502 ')
  await expect(bank.connect('GET', '/connectors/lost/audit')).rejects.toThrow(': 502 ')
  for (const name of ['by-card', 'rotated', 'lost']) await bank.connect('DELETE', `/connectors/${name}`)
})

test('a disconnect ends a verification that waits for its bucket', async ({ page, bank, bucket }) => {
  test.skip(!FULL)
  const hung = createServer((socket) => socket.resume().on('error', () => {}))
  await once(hung.listen(0, '127.0.0.1').unref(), 'listening')
  // Its topic does not exist, so only the verification connects.
  await archive(bank, bucket, 'hung', {
    topics: '',
    'topics.regex': 'none',
    'store.url': `http://127.0.0.1:${(hung.address() as AddressInfo).port}`,
  })
  await signIn(page, bank)
  await page.goto('/')
  const connected = once(hung, 'connection')
  const request = { method: 'POST', headers: { ...CSRF, 'content-type': 'application/json' }, body: '{"name":"hung"}' }
  await page.evaluate(
    (request) =>
      void fetch('/api/audit/verify', request)
        .then((response) => response.text())
        .catch(() => {}),
    request,
  )
  await connected
  await page.reload()
  await expect(await verify(page)).toContainText('Verified.')
  hung.close()
})

test('the object is found after retention has removed the record', async ({ page, bank }) => {
  await signIn(page, bank)
  await bank.cli(['topic', 'alter', 'payments', '-y', '-c', 'retention.ms=1', '-c', 'segment.ms=1'])
  await expect
    .poll(async () => (await page.request.get('/api/record?topic=payments&partition=0&offset=3')).status())
    .toBe(404)
  await openEvidence(page, 'pay-3')
  await expect(step(page, 'Source record')).toContainText('no longer in Kafka')
  await expect(step(page, 'Archived object')).toContainText('Verified.')
})

test('a re-created topic shows none of its records', async ({ page, bank }) => {
  await bank.cli(['topic', 'delete', 'payments', '--yes'])
  await bank.cli(['topic', 'create', 'payments'])
  await bank.cli(['topic', 'produce', 'payments'], '{"payment":"stranger","amount":1}\n'.repeat(5))
  await signIn(page, bank)
  await openEvidence(page, 'pay-3')
  await expect(step(page, 'Source records')).toContainText('Replaced. Topic payments was re-created')
  await expect(step(page, 'Archived objects')).toContainText('1 of 1 record verified')
  await expect(page.locator('body')).not.toContainText('stranger')
})
