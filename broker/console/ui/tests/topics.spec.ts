import type { Page } from '@playwright/test'
import { parseConfig } from '../src/pages/topics/config'
import { expect, FULL, GUEST, screenshot, signIn, Stack, test } from './support'

const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true })
const describe = async (stack: Stack, topic: string) =>
  JSON.parse(await stack.cli(['topic', 'describe', topic, '--all', '--json']))
const retention = (fields: object) => expect.objectContaining({ name: 'retention.ms', ...fields })

test('a topic is created and deleted with the keyboard', async ({ page, stack }) => {
  await page.goto('/#/topics')
  await expect(page.getByRole('main')).toBeFocused()
  for (const key of ['Tab', 'Enter']) await page.keyboard.press(key)
  await expect(page.getByLabel('Name')).toBeFocused()
  for (const text of ['typed', '3', '1']) {
    await page.keyboard.insertText(text)
    await page.keyboard.press('Tab')
  }
  await page.keyboard.insertText('# One hour\nretention.ms = 3600000\n')
  await screenshot(page, 'topic-create')
  await page.keyboard.press('Control+Enter')
  await expect(page.getByRole('group', { name: 'Retention' })).toContainText('1 h')
  const created = await describe(stack, 'typed')
  expect(created.partition_count).toBe(3)
  expect(created.configs).toContainEqual(retention({ value: '3600000' }))

  await button(page, 'Delete topic').press('Enter')
  await page.getByLabel('Type the name').fill('type')
  await expect(button(page, 'Delete')).toBeDisabled()
  for (const key of ['Enter', 'Escape']) await page.keyboard.press(key)
  await expect(page.locator('dialog')).toHaveCount(0)
  await expect(button(page, 'Delete topic')).toBeFocused()
  expect(await describe(stack, 'typed')).toMatchObject({ name: 'typed' })

  await page.keyboard.press('Enter')
  await page.getByLabel('Type the name').fill('typed')
  await screenshot(page, 'topic-delete')
  await page.keyboard.press('Enter')
  await expect(page).toHaveTitle('Topics · Ottla')
  await expect(describe(stack, 'typed')).rejects.toThrow('does not exist')
})

test('a tiered topic shows where its tiers meet', async ({ page }) => {
  const broker = { 'remote.log.storage.system.enable': 'true', 'log.retention.check.interval.ms': 100 }
  await new Stack({ broker }).run(async (stack) => {
    const configs = ['remote.storage.enable=true', 'segment.ms=1', 'local.retention.ms=1']
    await stack.cli(['topic', 'create', 'history', '--partitions=1', ...configs.map((config) => `--config=${config}`)])
    await stack.cli(['topic', 'produce', 'history'], 'a\nb\nc\n')
    const tiers = [{ partition: 0, local_start_offset: 3, last_tiered_offset: 2 }]
    await expect.poll(async () => (await describe(stack, 'history')).tiers).toEqual(tiers)
    await page.goto(`${stack.url}/#/topics/history/partitions`)
    const table = page.getByRole('table', { name: 'Partitions' })
    await expect(table.getByRole('columnheader')).toContainText([
      'Start offset',
      'Local start',
      'Last tiered',
      'End offset',
    ])
    expect((await table.getByRole('cell').allInnerTexts()).slice(-5, -1)).toEqual(['0', '3', '2', '3'])
    await screenshot(page, 'topic-tiered')
    await page.goto('about:blank')
  })
})

test("Ottla's own topics are marked and cannot be deleted", async ({ page, stack }) => {
  const name = 'connect-velocity-changelog'
  await stack.cli(['topic', 'create', name, '--config', 'cleanup.policy=compact'])
  await page.goto('/#/topics')
  const row = page.getByRole('row').filter({ hasText: name })
  await page.getByLabel('Show internal topics').check()
  await expect(row).toContainText('Internal')
  await screenshot(page, 'topics-internal')
  await row.getByRole('link').click()
  await expect(page.getByText('This topic holds the state of a SQL rule')).toBeVisible()
  await expect(button(page, 'Delete topic')).toHaveCount(0)
  await screenshot(page, 'topic-internal')

  await page.goto(`/#/topics/${name}/configuration`)
  await button(page, 'Edit cleanup.policy').click()
  await page.getByLabel('Value').fill('delete')
  await button(page, 'Save').click()
  await expect(page.getByRole('dialog').getByRole('alert')).toContainText('it holds the state of a SQL rule')

  // A page that was opened before the topic was recognised still has the button.
  await page.route('/api/topic?*', async (route) => {
    if (route.request().method() !== 'GET') return route.continue()
    return route.fulfill({ json: { ...(await describe(stack, name)), internal: false } })
  })
  await page.reload()
  await button(page, 'Delete topic').click()
  await page.getByLabel('Type the name').fill(name)
  await button(page, 'Delete').click()
  await expect(page.getByRole('dialog').getByRole('alert')).toContainText('Cannot delete topic')
  await page.unrouteAll({ behavior: 'wait' })
  expect(await describe(stack, name)).toMatchObject({ internal: true })
})

test('configuration and partitions can be changed', async ({ page, stack }) => {
  await stack.cli(['topic', 'create', 'altered', '--partitions', '1'])
  await stack.cli(['topic', 'produce', 'altered'], 'a\nb\nc\n')
  await page.goto('/#/topics/altered/configuration')
  const edit = button(page, 'Edit retention.ms')
  const row = page.getByRole('row').filter({ has: edit })
  await edit.click()
  await page.getByLabel('Value').fill('soon')
  await page.keyboard.press('Enter')
  await expect(page.getByRole('alert')).toContainText('soon')
  await page.getByLabel('Value').fill('172800000')
  await page.keyboard.press('Enter')
  await expect(row).toContainText('(2 d)Topic')
  expect((await describe(stack, 'altered')).configs).toContainEqual(retention({ value: '172800000' }))
  await expect(edit).toBeFocused()
  await page.getByLabel('Only keys set').check()
  await expect(page.getByRole('button', { name: 'Edit' })).toHaveCount(1)
  await page.getByLabel('Only keys set').uncheck()
  await screenshot(page, 'topic-configuration')

  await edit.click()
  await page.getByLabel("Use the broker's default").check()
  await button(page, 'Save').click()
  await expect(row).toContainText('(7 d)Default')

  await page.getByRole('link', { name: 'Partitions' }).click()
  await expect(page.getByRole('cell')).toHaveText(['0', 'In sync', '1', '1', '1', '0', '3', /B$/])
  await button(page, 'Add partitions').click()
  await page.getByLabel('New total').fill('4')
  await page.keyboard.press('Enter')
  await expect(page.getByRole('cell', { name: 'In sync' })).toHaveCount(4)
  await expect(button(page, 'Add partitions')).toBeFocused()
  await screenshot(page, 'topic-partitions')
})

test('pinned partitions are marked', async ({ page, stack }) => {
  await stack.cli(['topic', 'create', 'placed', '--partitions', '2'])
  await stack.cli(['partition', 'move', 'placed:1', '--to', '1', '--yes'])
  await page.goto('/#/topics/placed/partitions')
  await expect(page.getByRole('cell', { name: /^(Automatic|Pinned)$/ })).toHaveText(['Automatic', 'Pinned'])
  await stack.cli(['partition', 'unpin', 'placed', '--yes'])
  await expect(page.getByRole('columnheader', { name: 'Placement' })).toBeHidden()
})

test('names in the address stay text', async ({ page }) => {
  for (const name of ['missing', '..', '<img src=x>/a?b#c%']) {
    await page.goto(`/#/topics/${encodeURIComponent(name)}`)
    await expect(page.getByRole('heading', { level: 1 })).toHaveText(name)
    await expect(page.getByRole('alert')).toContainText(name)
  }
  await page.goto('/#/%E0%')
  await expect(page.getByText('Page not found')).toBeVisible()
})

test('a user without rights cannot see or create topics', async ({ page, secured }) => {
  await secured.cli(['topic', 'create', 'not-for-guests'])
  await signIn(page, secured, GUEST)
  await page.goto(`${secured.url}/#/topics/not-for-guests`)
  await expect(page.getByRole('alert')).toContainText('Permission denied')
  await expect(button(page, 'Delete topic')).toBeHidden()

  await page.goto(`${secured.url}/#/topics`)
  await expect(page.getByLabel('Filter topics')).toBeVisible()
  await expect(page.getByText('not-for-guests')).toBeHidden()
  await screenshot(page, 'topics-guest')
  await button(page, 'Create topic').click()
  await page.getByLabel('Name').fill('by-a-guest')
  await page.keyboard.press('Enter')
  await expect(page.getByRole('alert')).toContainText('ACL')
})

test('a mutated configuration is read back unchanged or rejected with advice', () => {
  const text = '\ufeffa=1\r\n# note\r\n__proto__ = x=y\r\n'
  expect(Object.entries(parseConfig(text))).toEqual([
    ['a', '1'],
    ['__proto__', 'x=y'],
  ])
  const holds = (mutant: string) => {
    try {
      const write = (text: string) =>
        Object.entries(parseConfig(text))
          .map((entry) => entry.join('='))
          .join('\n')
      return write(write(mutant)) === write(mutant)
    } catch (error) {
      return /key=value|twice/.test(String(error))
    }
  }
  const mutants = [...text].flatMap((_, at) =>
    ['', '\na=', ...'=#\n\0 é'].map((noise) => text.slice(0, at) + noise + text.slice(at + 1)),
  )
  expect(mutants.filter((mutant) => !holds(mutant))).toEqual([])
})

if (FULL) {
  test('a rejected topic stays in the dialog with the reason', async ({ page, stack }) => {
    await stack.cli(['topic', 'create', 'taken'])
    await page.goto('/#/topics')
    await button(page, 'Create topic').click()
    for (const [name, config, reason] of [
      ['taken', '', 'already exists'],
      ['<b>a/b?c</b>', '', '<b>a/b?c</b>'],
      ['rejected', '\ncompact', 'line 2'],
      ['rejected', 'a=1\na=2', 'sets a twice'],
      ['rejected', 'no.such.key=1', 'no.such.key'],
    ]) {
      await page.getByLabel('Name').fill(name)
      await page.getByLabel('Configuration').fill(config)
      await button(page, 'Create').press('Enter')
      await expect(page.getByRole('dialog').getByRole('alert')).toContainText(reason)
    }
  })

  test('10,000 topics are paged, sorted and filtered', async ({ page }) => {
    const topics = Array.from({ length: 10_000 }, (_, n) => ({
      name: `topic-${n}`,
      internal: n === 0,
      partition_count: 1,
      replication_factor: 3,
      records: n === 5 ? null : n,
      size_bytes: n * 900,
    }))
    await page.route('/api/topics', (route) => route.fulfill({ json: { topics, warnings: [] } }))
    await page.goto('/#/topics')
    const names = page.getByRole('table').getByRole('link')
    await expect(names).toHaveCount(50)
    await screenshot(page, 'topics')
    await button(page, 'Next').click()
    await expect(names.first()).toHaveText('topic-51')
    await button(page, 'Records').click()
    await expect(names.first()).toHaveText('topic-9999')
    await button(page, 'Records').click()
    await page.getByLabel('Show internal topics').check()
    await expect(names.first()).toHaveText('topic-0')

    await page.getByRole('main').press('/')
    await page.keyboard.insertText('IC-1234')
    await expect(names).toHaveText(['topic-1234'])
    await page.keyboard.press('/')
    await button(page, 'Clear filter').click()
    await expect(page.getByText('1–50 of 10,000')).toBeVisible()
  })
}
