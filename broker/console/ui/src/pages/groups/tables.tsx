import { Empty, Table, type Column } from '../../components'
import { formatNumber, href } from '../../lib'
import { abbreviate, partitionKey } from './common'
import type { Group, Member, PartitionLag } from './types'

/** In a share group, a partition can have several members. */
function clientsByPartition(members: Member[]): Map<string, string[]> {
  const clients = new Map<string, string[]>()
  for (const member of members) {
    for (const [topic, partitions] of Object.entries(member.assignment)) {
      for (const partition of partitions) {
        const key = partitionKey({ topic, partition })
        clients.set(key, [...(clients.get(key) ?? []), `${member.client_id} (${member.host})`])
      }
    }
  }
  return clients
}

function nextRecord({ topic, partition, offset, lag }: PartitionLag) {
  if (!lag || offset === null) return formatNumber(offset)
  return (
    <a href={href(['topics', topic, 'records'], { partition, offset })} title="Show the next record">
      {formatNumber(offset)}
    </a>
  )
}

export function Partitions({ group }: { group: Group }) {
  const clients = clientsByPartition(group.members)
  const columns: Column<PartitionLag>[] = [
    {
      title: 'Topic',
      value: ({ topic }) => topic,
      render: ({ topic }) => <a href={href(['topics', topic])}>{topic}</a>,
    },
    { title: 'Partition', value: ({ partition }) => partition, numeric: true },
    { title: 'Offset', value: ({ offset }) => offset, render: nextRecord, numeric: true },
    { title: 'End offset', value: ({ end_offset }) => end_offset, numeric: true },
    { title: 'Lag', value: ({ lag }) => lag, numeric: true },
    { title: 'Client', value: (row) => clients.get(partitionKey(row))?.join(', ') },
  ]
  const empty = <Empty title="No offsets">The group has no offsets in the topics that you may describe.</Empty>
  return (
    <Table
      label="Partitions"
      filter="Filter by topic or client"
      columns={columns}
      rows={group.partitions}
      rowKey={partitionKey}
      empty={empty}
    />
  )
}

const assigned = ({ assignment }: Member) =>
  Object.entries(assignment).map(([topic, partitions]) => `${topic}: ${abbreviate(partitions, 12)}`)

const MEMBER_COLUMNS: Column<Member>[] = [
  { title: 'Client ID', value: ({ client_id }) => client_id },
  { title: 'Host', value: ({ host }) => host, class: 'nowrap' },
  { title: 'Member ID', value: ({ id }) => id, class: 'mono' },
  { title: 'Instance ID', value: ({ instance_id }) => instance_id },
  {
    title: 'Assignment',
    value: (member) => assigned(member).join('; '),
    render: (member) => abbreviate(assigned(member), 5, '; '),
  },
]

export function Members({ group }: { group: Group }) {
  const empty = (
    <Empty title="No members" icon="groups">
      No consumer of this group is running.
    </Empty>
  )
  return (
    <Table
      label="Members"
      filter="Filter members"
      columns={MEMBER_COLUMNS}
      rows={group.members}
      rowKey={({ id }) => id}
      empty={empty}
    />
  )
}
