import { useState } from 'preact/hooks'
import { Badge, Button, FormDialog, Notice, Table, TextField, toast, type Column } from '../../components'
import { formatBytes, href, plural } from '../../lib'
import { REPLICATION_COLUMNS } from './status'
import { alterTopic, MAX_PARTITIONS, type Partition, type TopicProps } from './topic'

export function Partitions({ topic, onChanged }: TopicProps) {
  const [adding, setAdding] = useState(false)
  const tiers = new Map(topic.tiers?.map((row) => [row.partition, row]))
  const tierColumns: Column<Partition>[] = [
    { title: 'Local start', numeric: true, value: (row) => tiers.get(row.partition)?.local_start_offset },
    { title: 'Last tiered', numeric: true, value: (row) => tiers.get(row.partition)?.last_tiered_offset },
  ]
  const pinned = new Set(topic.pinned)
  const placementColumn: Column<Partition> = {
    title: 'Placement',
    value: (row) => (pinned.has(row.partition) ? 'Pinned' : 'Automatic'),
    render: ({ partition }) =>
      pinned.has(partition) ? (
        <Badge tone="info" title={`To let the balancer move it, run: ottla partition unpin ${topic.name}:${partition}`}>
          Pinned
        </Badge>
      ) : (
        'Automatic'
      ),
  }
  const columns: Column<Partition>[] = [
    {
      title: 'Partition',
      value: (row) => row.partition,
      render: ({ partition }) => (
        <a href={href(['topics', topic.name, 'records'], { partition })} title="Show its records">
          {partition}
        </a>
      ),
    },
    ...REPLICATION_COLUMNS,
    ...(topic.pinned ? [placementColumn] : []),
    { title: 'Start offset', numeric: true, value: (row) => row.start_offset },
    ...(topic.tiers ? tierColumns : []),
    { title: 'End offset', numeric: true, value: (row) => row.end_offset },
    {
      title: topic.tiers ? 'Local size' : 'Size',
      numeric: true,
      value: (row) => row.size_bytes,
      render: (row) => formatBytes(row.size_bytes),
    },
  ]
  return (
    <>
      <Table
        label="Partitions"
        filter="Filter partitions"
        columns={columns}
        rows={topic.partitions}
        rowKey={(row) => row.partition}
        toolbar={!topic.internal && <Button onClick={() => setAdding(true)}>Add partitions</Button>}
      />
      {adding && <AddPartitions topic={topic} onChanged={onChanged} onClose={() => setAdding(false)} />}
    </>
  )
}

function AddPartitions({ topic, onChanged, onClose }: TopicProps & { onClose: () => void }) {
  const [total, setTotal] = useState(String(topic.partition_count + 1))
  const add = async () => {
    await alterTopic(topic.name, { partitions: Number(total) })
    toast(`${topic.name} now has ${plural(Number(total), 'partition')}`)
    onChanged()
  }
  return (
    <FormDialog title="Add partitions" submitLabel="Add" onSubmit={add} onClose={onClose}>
      <TextField
        label="New total"
        hint={`The topic has ${plural(topic.partition_count, 'partition')}.`}
        type="number"
        required
        min={topic.partition_count + 1}
        max={MAX_PARTITIONS}
        value={total}
        onChange={setTotal}
      />
      <Notice tone="warning">
        Partitions cannot be removed. New records may go to a different partition than earlier records with the same
        key.
      </Notice>
    </FormDialog>
  )
}
