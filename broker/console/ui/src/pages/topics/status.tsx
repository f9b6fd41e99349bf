import { Badge, problemName, type Column } from '../../components'
import { formatNumber, UNKNOWN } from '../../lib'
import type { Replication, TopicSummary } from './topic'

export function topicStatus(topic: TopicSummary) {
  const { offline_partitions: offline, under_replicated_partitions: behind } = topic
  if (offline) return `${formatNumber(offline)} offline`
  if (behind) return `${formatNumber(behind)} under-replicated`
  return problemName(topic.problems) ?? (topic.records === null ? 'Unknown' : 'Healthy')
}

export function TopicStatus({ topic }: { topic: TopicSummary }) {
  const status = topicStatus(topic)
  return <Badge tone={topic.offline_partitions ? 'danger' : status === 'Healthy' ? 'ok' : 'warning'}>{status}</Badge>
}

const TONES = { Offline: 'danger', 'Under-replicated': 'warning', 'In sync': 'ok' } as const

function partitionStatus({ leader, replicas, in_sync_replicas }: Replication) {
  if (leader === null) return 'Offline'
  return in_sync_replicas.length < replicas.length ? 'Under-replicated' : 'In sync'
}

export const REPLICATION_COLUMNS: Column<Replication>[] = [
  {
    title: 'Status',
    value: partitionStatus,
    render: (row) => <Badge tone={TONES[partitionStatus(row)]}>{partitionStatus(row)}</Badge>,
  },
  { title: 'Leader', value: (row) => row.leader, filtered: false },
  { title: 'Replicas', render: (row) => row.replicas.join(', ') },
  { title: 'In-sync replicas', render: (row) => row.in_sync_replicas.join(', ') || UNKNOWN },
]
