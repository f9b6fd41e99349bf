import { Badge, type Column, type Tone } from '../../components'
import { formatSeconds } from '../../lib'

type MirrorState = 'read_only' | 'following' | 'writable'

export interface Partition {
  partition: number
  /** Null if no leader has answered. */
  leader: number | null
  generation: number
  state: MirrorState | null
  end_offset: number
  source_end_offset: number | null
  complete_ms: number | null
  lag_ms: number | null
  missed_offsets: number
  diverged_offset: number | null
  fork_offset: number | null
  aborted: { producer_id: number; first_offset: number }[]
  error: string | null
}

export interface Mirror {
  topic: string
  generation: number
  state: MirrorState
  partitions: Partition[]
}

export interface Link {
  name: string
  state: 'active' | 'paused' | 'ended'
  source: string[]
  source_cluster_id: string
  topics: string
  excluded_topics: string
  groups: string
  copies_access: boolean
  throttle_bytes_per_s: number
  groups_synced_ms_ago: number | null
  errors: string[]
  notes: { text: string; command: string[] | null }[]
  mirrors: Mirror[]
}

/** The states of `ottla link status`. */
const TONES = {
  Active: 'ok',
  Following: 'ok',
  Copying: 'info',
  Pending: 'warning',
  Paused: 'warning',
  'Read-only': 'warning',
  Failing: 'danger',
  Diverged: 'danger',
  Writable: 'neutral',
  Ended: 'neutral',
} satisfies Record<string, Tone>

type State = keyof typeof TONES

export const StateBadge = ({ state }: { state: State }) => <Badge tone={TONES[state]}>{state}</Badge>

export function mirrorState({ state, generation, partitions }: Mirror): State {
  if (partitions.some((each) => each.state !== state || each.generation !== generation)) return 'Pending'
  if (state !== 'following') return state === 'writable' ? 'Writable' : 'Read-only'
  if (partitions.some((each) => each.diverged_offset !== null)) return 'Diverged'
  if (partitions.some((each) => each.error !== null)) return 'Failing'
  return partitions.some((each) => each.complete_ms === null) ? 'Copying' : 'Following'
}

export function linkState({ state, errors, mirrors }: Link): State {
  if (state !== 'active') return state === 'paused' ? 'Paused' : 'Ended'
  const states = mirrors.map(mirrorState)
  if (states.includes('Diverged')) return 'Diverged'
  return states.includes('Failing') || errors.length > 0 ? 'Failing' : 'Active'
}

/** The topics that are not promoted yet. */
export const readOnly = ({ mirrors }: Link) => mirrors.filter(({ state }) => state !== 'writable')

/** Unknown if any value is, or there is none. */
function combine(values: (number | null)[], step: (a: number, b: number) => number) {
  const known = values.filter((value) => value !== null)
  return known.length > 0 && known.length === values.length ? known.reduce((a, b) => step(a, b)) : null
}

const lag = ({ source_end_offset, fork_offset, end_offset }: Partition) =>
  source_end_offset === null ? null : Math.max(0, source_end_offset - (fork_offset ?? end_offset))

const lagRecords = (partitions: Partition[]) => combine(partitions.map(lag), (a, b) => a + b)

const lagSeconds = (partitions: Partition[]) =>
  combine(
    partitions.map(({ lag_ms }) => (lag_ms === null ? null : lag_ms / 1000)),
    Math.max,
  )

export const stateColumn = <T,>(state: (row: T) => State): Column<T> => ({
  title: 'State',
  value: state,
  render: (row) => <StateBadge state={state(row)} />,
})

export const lagColumns = <T,>(partitions: (row: T) => Partition[]): Column<T>[] => [
  { title: 'Lag', value: (row) => lagRecords(partitions(row)), numeric: true },
  {
    title: 'Lag time',
    value: (row) => lagSeconds(partitions(row)),
    render: (row) => formatSeconds(lagSeconds(partitions(row))),
    numeric: true,
  },
]
