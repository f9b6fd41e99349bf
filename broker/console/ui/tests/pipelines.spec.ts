import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { Page } from '@playwright/test'
import { expect, FULL, GUEST, screenshot, signIn, Stack, test as base } from './support'

const WEBHOOK = 'io.ottla.connect.WebhookSinkConnector'
const TOKEN = 'Bearer a-secret-token'

interface Hook {
  url: string
  status: number
  received: { body: string; authorization?: string }[]
}

const test = base.extend<{ hook: Hook }>({
  hook: async ({}, use) => {
    const hook: Hook = { url: '', status: 200, received: [] }
    const server = createServer(async (request, response) => {
      response.statusCode = hook.status
      hook.received.push({ body: (await request.toArray()).join(''), authorization: request.headers.authorization })
      response.end()
    })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    hook.url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/hook`
    await use(hook)
    server.close().closeAllConnections()
  },
})

const sink = (hook: Hook, topics: string) => ({
  'connector.class': WEBHOOK,
  topics,
  'http.url': hook.url,
  'http.authorization.type': 'none',
})
const rule = (from: string, to: string) => ({
  'connector.class': 'SqlConnector',
  topics: from,
  sql: `INSERT INTO ${to} SELECT * FROM ${from}`,
})
const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true })
const link = (page: Page, name: string) => page.getByRole('link', { name, exact: true })
const field = (page: Page, key: string) => page.getByLabel(key, { exact: true })

const create = (stack: Stack, name: string, config: object, initial_state = 'RUNNING') =>
  stack.connect('POST', '/connectors', { name, config, initial_state })
const patch = (stack: Stack, name: string, config: object) =>
  stack.connect('PATCH', `/connectors/${name}/config`, config)

test('the graph shows lag and errors, and dead letters are replayed once', async ({ page, stack, hook }) => {
  await stack.cli(['topic', 'create', 'freight'])
  await stack.cli(['topic', 'produce', 'freight'], '<b>not JSON</b>\n{"id":1}\n')
  await create(stack, 'freight-hook', sink(hook, 'freight'))
  await create(stack, 'freight-late', rule('freight', 'freight_late'), 'STOPPED')
  await create(stack, 'freight-pager', { ...sink(hook, ''), 'topics.regex': 'freight_.*' }, 'STOPPED')
  await page.goto('/#/pipelines')
  const graph = page.getByRole('group', { name: 'Pipeline of freight-hook' })
  const node = graph.getByRole('link', { name: 'freight-hook' })
  await expect(node).toContainText(/Failed.*lag 2/)
  await expect(graph).toContainText('freight-hook: SerializationException: expected value')
  await expect(graph.getByRole('link', { name: 'freight_late' })).toBeVisible()
  await expect(graph.getByRole('link', { name: 'freight-pager' })).toContainText('Stopped')
  await screenshot(page, 'pipelines')
  await node.press('Enter')
  await expect(page.getByLabel('Error of task 0')).toContainText('Tolerance exceeded')
  await screenshot(page, 'connector')
  await link(page, 'Dead letters').click()
  await expect(page.getByText('No dead letter topic')).toBeVisible()

  await patch(stack, 'freight-hook', {
    'errors.tolerance': 'all',
    'errors.deadletterqueue.topic.name': 'freight-dead',
    'errors.deadletterqueue.topic.replication.factor': '1',
    'errors.deadletterqueue.context.headers.enable': 'true',
  })
  await expect.poll(() => stack.connect('GET', '/connectors/freight-hook/lag')).toMatchObject([{ committed: 2 }])
  await link(page, 'Status').click()
  await expect(graph.getByRole('link', { name: 'freight-dead' })).toContainText('Dead letters')
  await link(page, 'Dead letters').click()
  await expect(page.getByRole('row', { name: '<b>not JSON</b>' })).toContainText('expected value')
  await patch(stack, 'freight-hook', { 'value.converter': 'StringConverter' })
  for (const outcome of ['Replayed 1 dead letter.', 'No dead letters are left']) {
    await button(page, 'Replay dead letters').click()
    await field(page, 'Error contains').fill('expected value')
    await button(page, 'Replay').click()
    await expect(page.getByText(outcome)).toBeVisible()
  }
  await screenshot(page, 'dead-letters')
  expect(hook.received.map(({ body }) => body)).toEqual(['{"id":1}', '<b>not JSON</b>'])
  for (const name of ['hook', 'late', 'pager']) await stack.connect('DELETE', `/connectors/freight-${name}`)
})

test('a connector is created with validation, paused, resumed, restarted and deleted', async ({
  page,
  stack,
  hook,
}) => {
  const name = '<i>a/b?c#%2F'
  await stack.cli(['topic', 'create', 'waybills'])
  await page.goto('/#/pipelines')
  await link(page, 'New connector').click()
  await expect(page.getByText('Choose a type')).toBeVisible()
  await screenshot(page, 'connector-types')
  await page.getByRole('link', { name: WEBHOOK }).click()
  await field(page, 'name').fill(name)
  await field(page, 'topics').fill('waybills')
  await button(page, 'Create connector').click()
  await expect(field(page, 'http.url')).toHaveAttribute('aria-invalid', 'true')
  await field(page, 'http.url').fill(hook.url)
  await field(page, 'Add a setting').fill('tasks.max')
  await page.keyboard.press('Enter')
  await expect(field(page, 'tasks.max')).toBeFocused()
  await page.keyboard.type('many')
  await expect(field(page, 'tasks.max')).toHaveAccessibleDescription(/Invalid value many/)
  await screenshot(page, 'connector-new')
  await button(page, 'Remove tasks.max').click()
  await expect(page.getByRole('alert')).toHaveCount(0)
  await button(page, 'Create connector').click()
  await expect(page.getByRole('heading', { level: 1 })).toHaveText(name)

  const tasks = page.getByRole('table', { name: 'Tasks' })
  await button(page, 'Pause').click()
  await expect(tasks).toContainText('Paused')
  await button(page, 'Resume').click()
  await expect(tasks).toContainText('Running')
  await button(page, 'Restart task 0').click()
  await expect(page.getByText('Restarted task 0')).toBeVisible()
  await button(page, 'Restart').click()
  await expect(page.getByText(`Restarted ${name}`)).toBeVisible()
  await button(page, 'Delete').click()
  expect(await stack.connect('GET', '/connectors')).toContain(name)
  await button(page, 'Delete connector').click()
  await expect(page).toHaveURL(/#\/pipelines$/)
  expect(await stack.connect('GET', '/connectors')).not.toContain(name)
})

test('a sink with a dead destination and a rule with a misspelt column count as errors', async ({
  page,
  stack,
  hook,
}) => {
  await stack.cli(['topic', 'create', 'parcels'])
  await stack.cli(['topic', 'produce', 'parcels'], '{"weight":3}\n')
  hook.status = 503
  await create(stack, 'parcels-hook', { ...sink(hook, 'parcels'), 'value.converter': 'StringConverter' })
  const sql = 'INSERT INTO heavy_parcels SELECT * FROM parcels WHERE Weight > 1'
  await create(stack, 'parcels-heavy', { ...rule('parcels', ''), sql })
  await page.goto('/#/rules/parcels-heavy')
  const missing = page.getByRole('table', { name: 'Problems' })
  await expect(missing).toContainText(/Column missing.*task 0.*did you mean `weight`.*case-sensitive/)
  await screenshot(page, 'rule-problem')

  await page.goto('/#/pipelines')
  await page.getByLabel('Only errors and dead letters').check()
  const node = (name: string) => page.locator('.flow-connector').filter({ hasText: name })
  await expect(node('parcels-hook')).toContainText('Fault', { timeout: 60_000 })
  await expect(node('parcels-heavy')).toContainText('Fault')
  await expect(node('parcels-heavy')).toHaveClass(/danger/)
  await expect(page.locator('.flow-connector.ok')).toHaveCount(0)
  await screenshot(page, 'pipelines-problems')
  await page.goto('/')
  await expect(page.locator('.notice.danger')).toContainText('Unhealthy.')
  await screenshot(page, 'overview-faults')
  await page.goBack()
  await node('parcels-hook').click()
  const unavailable = page.getByRole('row', { name: 'Destination unavailable' })
  await expect(unavailable).toContainText(/status 503.*keeps retrying/)
  await screenshot(page, 'connector-problem')
  hook.status = 200
  await expect(unavailable).toHaveCount(0, { timeout: 60_000 })
  await expect(page.getByRole('table', { name: 'Tasks' })).toContainText('Running')
  for (const name of ['hook', 'heavy']) await stack.connect('DELETE', `/connectors/parcels-${name}`)
})

test('a stopped connector has its offsets set and reset, and its group is not deleted', async ({
  page,
  stack,
  hook,
}) => {
  await stack.cli(['topic', 'create', 'pallets'])
  await stack.cli(['topic', 'produce', 'pallets'], 'a\nb\nc\n')
  await create(stack, 'pallets', { ...sink(hook, 'pallets'), 'value.converter': 'StringConverter' })
  const offset = async () => stack.connect('GET', '/connectors/pallets/lag')
  await expect.poll(offset).toMatchObject([{ committed: 3 }])
  await page.goto('/#/pipelines/pallets/offsets')
  await expect(button(page, 'Set pallets-0')).toBeDisabled()
  await button(page, 'Stop').click()
  await button(page, 'Set pallets-0').click()
  await field(page, 'Offset').fill('4')
  await expect(button(page, 'Set offset')).toBeDisabled()
  await field(page, 'Offset').fill('1')
  await expect(page.getByText('reads 2 offsets again')).toBeVisible()
  await screenshot(page, 'connector-offsets')
  await button(page, 'Set offset').click()
  await expect.poll(offset).toMatchObject([{ committed: 1 }])
  const headers = { 'X-Ottla-Console': '1' }
  const refused = await page.request.delete(`${stack.url}/api/group?name=connect-pallets`, { headers })
  expect(await refused.text()).toContain('ottla connector offsets reset pallets')

  await button(page, 'Reset offsets').click()
  await button(page, 'Reset all offsets').click()
  await expect.poll(offset).toMatchObject([{ committed: null }])
  await button(page, 'Resume').click()
  await expect.poll(() => hook.received.map(({ body }) => body).join('')).toBe('abcabc')
  await stack.connect('DELETE', '/connectors/pallets')
})

async function editWithSecret(page: Page, stack: Stack, hook: Hook) {
  await stack.cli(['topic', 'create', 'customs'])
  await stack.cli(['topic', 'produce', 'customs'], '1\n')
  const login = { 'http.authorization.type': 'static', 'http.headers.authorization': TOKEN }
  await create(stack, 'customs', { ...sink(hook, 'misspelt'), ...login }, 'STOPPED')
  expect(await (await page.request.get(`${stack.url}/api/connector?name=customs`)).text()).not.toContain(TOKEN)
  await page.goto(`${stack.url}/#/pipelines/customs/configuration`)
  await field(page, 'http.url').fill(`${hook.url}/other`)
  await button(page, 'Save').click()
  await expect(field(page, 'http.url')).toHaveAccessibleDescription(/where the connector sends its secrets/)
  await screenshot(page, 'connector-edit')
  await field(page, 'http.url').fill(hook.url)
  await field(page, 'topics').fill('customs')
  await expect(page.getByRole('alert')).toHaveCount(0)
  await button(page, 'Save').click()
  await expect(page.getByText('Saved customs')).toBeVisible()
  await button(page, 'Resume').click()
  await expect.poll(() => hook.received).toEqual([{ body: '1', authorization: TOKEN }])
}

test('a secret that the console masks survives an edit', ({ page, stack, hook }) => editWithSecret(page, stack, hook))

test('a secret that the worker masks survives an edit, and a guest sees nothing', async ({ page, secured, hook }) => {
  test.skip(!FULL, 'needs OTTLA_TEST_FULL')
  await signIn(page, secured)
  await editWithSecret(page, secured, hook)
  await page.goto('about:blank')
  await signIn(page, secured, GUEST)
  await page.goto(`${secured.url}/#/pipelines`)
  await expect(page.getByText('Permission denied')).toBeVisible()
})

test('neither a new connector nor a stale edit overwrites a configuration', async ({ page, stack, hook }) => {
  await create(stack, 'contested', sink(hook, 'first'), 'STOPPED')
  await page.goto('/#/pipelines/contested/configuration')
  await field(page, 'topics').fill('mine')
  await patch(stack, 'contested', { topics: 'theirs' })
  await button(page, 'Save').click()
  await expect(page.getByRole('alert')).toContainText('changed after you opened it')

  await page.goto('/#/pipelines?view=new')
  await button(page, 'Paste a file').click()
  await field(page, 'File contents').fill(JSON.stringify({ name: 'contested', config: sink(hook, 'mine') }))
  await button(page, 'Continue').click()
  await button(page, 'Create connector').click()
  await expect(page.getByRole('alert')).toContainText('already exists')
  expect(await stack.connect('GET', '/connectors/contested/config')).toMatchObject({ topics: 'theirs' })
})

test('200 connectors do not overlap, and stay visible when the broker and the worker die', async ({ page, hook }) => {
  test.skip(!FULL, 'needs OTTLA_TEST_FULL')
  test.slow()
  await new Stack({ services: true }).run(async (stack) => {
    await page.goto(`${stack.url}/#/pipelines`)
    await expect(page.getByText('No connectors yet')).toBeVisible()
    await page.goto('about:blank')
    for (let team = 0; team < 20; team++) {
      const [events, alerts] = [`events_${team}`, `alerts_${team}`]
      const rules = [...Array(4).fill(rule(events, alerts)), team % 2 ? rule(alerts, events) : rule(events, alerts)]
      const sinks = [events, alerts, alerts, `${events},${alerts}`, 'shared'].map((topics) => sink(hook, topics))
      await Promise.all(
        [...rules, ...sinks].map((config, index) => create(stack, `team-${team}-${index}`, config, 'STOPPED')),
      )
    }
    await page.goto(`${stack.url}/#/pipelines`)
    await expect(page.locator('.flow-connector')).toHaveCount(200)
    const boxes = await page
      .locator('.flow-node')
      .evaluateAll((nodes) => nodes.map((node) => node.getBoundingClientRect()))
    const overlap = (a: DOMRect, b: DOMRect) =>
      a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom
    expect(boxes.filter((a) => boxes.filter((b) => overlap(a, b)).length !== 1)).toEqual([])
    await screenshot(page, 'pipelines-many')
    await page.getByRole('searchbox').fill('team-7-')
    await expect(page.locator('.flow-connector')).toHaveCount(10)
    await screenshot(page, 'pipelines-cycle')
    await link(page, 'Table').click()

    await stack.brokers[0]?.stop()
    await expect(page.getByText('Lag and dead letters may be missing')).toBeVisible()
    await screenshot(page, 'pipelines-table')
    await stack.worker?.stop()
    await expect(page.getByText('Showing data from')).toBeVisible()
    await expect(page.getByRole('row', { name: 'team-7-' })).toHaveCount(10)
  })
})
