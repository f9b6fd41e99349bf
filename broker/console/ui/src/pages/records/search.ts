// A search, as the URL's query and as a request.

import { TIME_MAX, type Params } from '../../lib'
import { FORMATS, type Format, type Reading } from './record'

export const MODES = [
  { value: 'newest', label: 'Newest first' },
  { value: 'oldest', label: 'Oldest first' },
  { value: 'time', label: 'A time range' },
  { value: 'offset', label: 'From an offset' },
  { value: 'live', label: 'Live tail' },
] as const

export interface Search {
  mode: (typeof MODES)[number]['value']
  /** Milliseconds since 1970. `until` is exclusive. */
  time?: number
  until?: number
  offset: string
  partition: string
  filter: string
  where: string
  key_format: Format
  value_format: Format
  uncommitted: boolean
}

export function fromParams(query: URLSearchParams): Search {
  const text = (name: string) => query.get(name) ?? ''
  const time = (name: string) => (/^\d+$/.test(text(name)) ? Math.min(Number(text(name)), TIME_MAX) : undefined)
  const format = (name: string) => FORMATS.find(({ value }) => value === text(name))?.value ?? 'auto'
  const implied = text('offset') ? 'offset' : text('time') || text('until') ? 'time' : 'newest'
  return {
    mode: MODES.find(({ value }) => value === text('mode'))?.value ?? implied,
    time: time('time'),
    until: time('until'),
    offset: text('offset') || '0',
    partition: text('partition'),
    filter: text('filter'),
    where: text('where'),
    key_format: format('key_format'),
    value_format: format('value_format'),
    uncommitted: text('uncommitted') === 'true',
  }
}

/** Leaves out the defaults, and the fields that the mode does not use. */
export function toParams({ mode, time, until, offset, ...rest }: Search): Params {
  const defaults = fromParams(new URLSearchParams())
  const changed = Object.entries(rest).filter(([name, value]) => value !== defaults[name as keyof Search])
  return {
    mode: mode === defaults.mode ? undefined : mode,
    ...(mode === 'time' && { time, until }),
    ...(mode === 'offset' && { offset }),
    ...Object.fromEntries(changed),
  }
}

export const readingOf = ({ key_format, value_format, uncommitted }: Search): Reading => ({
  key_format,
  value_format,
  isolation: uncommitted ? 'uncommitted' : 'committed',
})

/** The server's `Search`, without the cursor. */
export function toRequest(topic: string, search: Search) {
  const { mode, time, until, offset, partition, filter, where } = search
  return {
    topic,
    partitions: partition ? [Number(partition)] : [],
    order: mode === 'newest' ? mode : 'oldest',
    ...(mode === 'time' && { start: time === undefined ? undefined : { time }, until }),
    ...(mode === 'offset' && { start: { offset: Number(offset) } }),
    filter,
    where,
    ...readingOf(search),
  }
}
