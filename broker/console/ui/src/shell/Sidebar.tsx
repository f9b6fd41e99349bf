import { useState } from 'preact/hooks'
import { Button, ErrorNotice, Icon } from '../components'
import { api, BROWSER_ZONE, href, setTimeZone, timeZone, useAction, useQuery } from '../lib'
import { applyTheme, savedTheme, type Theme } from '../lib/theme'
import { SECTIONS } from '../routes'
import type { Session } from './session'

export function Sidebar({ session, current }: { session: Session; current: string }) {
  const signOut = useAction(async () => {
    await api.delete('/api/session')
    // Reloading discards the drafts and data of this user.
    location.reload()
  })
  // Loaded once: a status asks every broker.
  const links = useQuery<unknown[]>('/api/links').data
  const sections = SECTIONS.filter(({ path }) => path !== 'links' || path === current || links?.length)
  return (
    <aside class="sidebar">
      <div class="brand">
        <img src="icon.svg" alt="" width={24} height={24} />
        <strong>Ottla</strong>
        <small>{session.version}</small>
      </div>
      <nav aria-label="Main">
        {sections.map(({ path, label, icon }) => (
          <a key={path} href={href([path])} aria-current={path === current ? 'page' : undefined}>
            <Icon name={icon} />
            {label}
          </a>
        ))}
      </nav>
      <footer>
        <ErrorNotice error={signOut.error} />
        {session.user !== null && (
          <div class="account">
            <strong class="truncate" title={session.user}>
              {session.user}
            </strong>
            <Button small busy={signOut.busy} onClick={signOut.run}>
              Sign out
            </Button>
          </div>
        )}
        <ZoneSelect />
        <ThemeSelect />
      </footer>
    </aside>
  )
}

const ZONES = [...new Set([BROWSER_ZONE, 'UTC', timeZone(), ...Intl.supportedValuesOf('timeZone')])]

function ZoneSelect() {
  return (
    <select aria-label="Time zone" value={timeZone()} onChange={(event) => setTimeZone(event.currentTarget.value)}>
      {ZONES.map((zone) => (
        <option key={zone} value={zone} label={zone} />
      ))}
    </select>
  )
}

function ThemeSelect() {
  const [theme, setTheme] = useState(savedTheme)
  const choose = (theme: Theme) => {
    applyTheme(theme)
    setTheme(theme)
  }
  return (
    <select aria-label="Theme" value={theme} onChange={(event) => choose(event.currentTarget.value as Theme)}>
      <option value="system">System theme</option>
      <option value="light">Light theme</option>
      <option value="dark">Dark theme</option>
    </select>
  )
}
