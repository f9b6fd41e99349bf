// The time zone in which the pages show and read times.

import { useLayoutEffect, useState } from 'preact/hooks'

const KEY = 'ottla-time-zone'
const DAY_MS = 86_400_000

export const BROWSER_ZONE = new Intl.DateTimeFormat().resolvedOptions().timeZone

const formatOf = (timeZone: string) => new Intl.DateTimeFormat('en-US', { timeZone, timeZoneName: 'longOffset' })

function load(): { zone: string; format: Intl.DateTimeFormat } {
  try {
    const zone = localStorage.getItem(KEY) ?? BROWSER_ZONE
    return { zone, format: formatOf(zone) }
  } catch {
    // Storage is blocked, or the browser does not know the zone.
    return { zone: 'UTC', format: formatOf('UTC') }
  }
}

let current = load()

export const timeZone = () => current.zone

export function setTimeZone(zone: string) {
  current = { zone, format: formatOf(zone) }
  try {
    if (zone === BROWSER_ZONE) localStorage.removeItem(KEY)
    else localStorage.setItem(KEY, zone)
  } catch {
    // Storage is blocked, so the choice lasts until the page is reloaded.
  }
  dispatchEvent(new Event(KEY))
}

/** Renders the component and its children again when the zone changes. */
export function useTimeZone(): string {
  const [zone, setZone] = useState(timeZone)
  useLayoutEffect(() => {
    const update = () => setZone(timeZone())
    addEventListener(KEY, update)
    return () => removeEventListener(KEY, update)
  }, [])
  return zone
}

/** The zone's offset at this time, as in "UTC+09:00", and in milliseconds. */
export function zoneOffset(ms: number): { name: string; ms: number } {
  const [text, sign, hours = 0, minutes = 0, seconds = 0] =
    /([+-])(\d\d):(\d\d)(?::(\d\d))?/.exec(current.format.format(ms)) ?? []
  const size = ((Number(hours) * 60 + Number(minutes)) * 60 + Number(seconds)) * 1000
  return { name: size ? `UTC${text}` : 'UTC', ms: sign === '-' ? -size : size }
}

/** The value of a `datetime-local` field for this time. */
export const toLocalTime = (ms: number) =>
  new Date(ms + zoneOffset(ms).ms)
    .toISOString()
    .slice(0, -1)
    .replace(/\.000$/, '')

/** Reads a `datetime-local` field. Of two equal local times it takes the first, and it moves a skipped one forward. */
export function fromLocalTime(text: string): number {
  const local = Date.parse(`${text}Z`)
  if (Number.isNaN(local)) return NaN
  const candidates = [local - DAY_MS, local + DAY_MS].map((near) => local - zoneOffset(near).ms)
  return candidates.find((ms) => ms + zoneOffset(ms).ms === local) ?? candidates[0] ?? NaN
}
