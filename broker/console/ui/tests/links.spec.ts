import { CSRF, expect, FULL, GUEST, screenshot, signIn, Stack, test } from './support'

test('a link shows its lag, its problems and what it does not copy', async ({ page, secured }) => {
  test.skip(!FULL)
  await new Stack().run(async (target) => {
    const user = "<img src=x> o'neil"
    await signIn(page, secured)
    const created = page.request.post(`${secured.url}/api/users`, {
      data: { name: user, password: 'x' },
      headers: CSRF,
    })
    await expect(await created).toBeOK()
    await secured.cli(['topic', 'create', 'linked'])
    await secured.cli(['topic', 'produce', 'linked'], 'a\nb\n')
    const menu = page.getByRole('navigation', { name: 'Main' }).getByRole('link', { name: 'Links' })
    await Promise.all([page.waitForResponse('**/api/links'), page.goto(target.url)])
    await expect(page.getByRole('group', { name: 'Brokers up' })).toBeVisible()
    await expect(menu).toHaveCount(0)

    const source = ['--source', secured.bootstrap, '--source-config', secured.clientFlags.at(-1)!]
    await target.cli(['link', 'create', 'old', ...source, '--topics', 'linked'])
    await page.reload()
    await menu.click()
    const cells = (name: string) => page.getByRole('table', { name }).locator('td')
    await expect(cells('Links')).toHaveText(['old', 'Active', secured.bootstrap, '1', '0', '0 s'])
    expect(await (await page.request.get(`${target.url}/api/links`)).text()).not.toContain('admin-secret')

    await target.cli(['link', 'pause', 'old'])
    await page.goto(`${target.url}/#/`)
    await page.getByRole('table', { name: 'Problems' }).getByRole('link', { name: 'old' }).click()
    await expect(page.locator('.page-header')).toContainText('Links/oldPaused')
    await expect(cells('Topics')).toContainText(['linked', 'Following', '1', '0'])
    await expect(page.getByRole('row', { name: user }).getByRole('group', { name: 'Command' })).toHaveText(
      "ottla user create -- '<img src=x> o'\\''neil'",
    )
    await screenshot(page, 'link')

    await page.route('**/api/links?*', async (route) => {
      const [link] = await (await route.fetch()).json()
      const [mirror] = link.mirrors
      const [first] = mirror.partitions
      first.aborted = [{ producer_id: 4_294_967_296, first_offset: 1 }]
      mirror.partitions.push(
        { ...first, partition: 1, aborted: [], diverged_offset: 1 },
        { ...first, partition: 2, aborted: [], source_end_offset: 9, error: '<b>denied</b>' },
      )
      await route.fulfill({ json: [link] })
    })
    await page.reload()
    await expect(cells('Topics')).toContainText(['linked', 'Diverged', '3', '7'])
    await expect(cells('Partitions with errors')).toHaveText(['linked-1', /offset 1 on/, 'linked-2', '<b>denied</b>'])
    await expect(cells('Aborted transactions')).toHaveText(['linked-0', '4294967296', '1'])
    await page.unrouteAll({ behavior: 'wait' })
    await secured.cli(['user', 'delete', user, '--yes'])
  })
  await signIn(page, secured, GUEST)
  await page.goto(`${secured.url}/#/links`)
  await expect(page.getByRole('alert')).toContainText('Links need an ACL that allows Describe on the cluster.')
})
