import { Badge, problemName, type Tone } from '../../components'
import { formatDuration, formatNumber, UNKNOWN } from '../../lib'
import type { Group, Summary } from './types'

const TONES: Record<string, Tone> = { Stable: 'ok', Empty: 'neutral', Dead: 'danger' }

/** The state of a group with a problem is never green. */
export function StateBadge({ group: { state, problems } }: { group: Group | Summary }) {
  const problem = problemName(problems)
  return (
    <>
      <Badge tone={problem ? 'neutral' : (TONES[state] ?? 'warning')}>{state}</Badge>{' '}
      {problem && <Badge tone="warning">{problem}</Badge>}
    </>
  )
}

export function lagTime({ lag_seconds }: Group | Summary): string {
  return lag_seconds === 0 ? '0 s' : formatDuration(lag_seconds && lag_seconds * 1000)
}

/** Connect workers and schema registries also form classic groups. */
export function typeOf({ type, protocol_type }: Group | Summary): string {
  return ['', 'consumer', type].includes(protocol_type) ? type : `${type} (${protocol_type})`
}

export const partitionKey = ({ topic, partition }: { topic: string; partition: number }) => `${topic}:${partition}`

/** The first `count` items, and how many more there are. */
export function abbreviate(items: (string | number)[], count: number, separator = ', '): string {
  const more = items.length > count ? ` and ${formatNumber(items.length - count)} more` : ''
  return items.slice(0, count).join(separator) + more || UNKNOWN
}
