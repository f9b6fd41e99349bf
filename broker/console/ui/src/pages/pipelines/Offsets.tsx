import { useEffect, useState } from 'preact/hooks'
import {
  Button,
  Confirm,
  Empty,
  FormDialog,
  Loaded,
  Notice,
  Table,
  TextField,
  toast,
  type Column,
} from '../../components'
import { api, plural, url, useQuery } from '../../lib'

interface Row {
  topic: string
  partition: number
  committed: number | null
  end: number
}

interface SetProps {
  row: Row
  onSet: (offset: number) => Promise<void>
  onClose: () => void
}

const partitionName = ({ topic, partition }: Row) => `${topic}-${partition}`

function effect({ committed }: Row, offset: number) {
  if (committed === null || offset === committed) return null
  return offset < committed
    ? `The connector reads ${plural(committed - offset, 'offset')} again.`
    : `The connector skips ${plural(offset - committed, 'offset')}.`
}

function SetOffset({ row, onSet, onClose }: SetProps) {
  const [text, setText] = useState(String(row.committed ?? ''))
  const offset = /^\d+$/.test(text.trim()) && Number(text) <= row.end ? Number(text) : null
  return (
    <FormDialog
      title={`Set the offset of ${partitionName(row)}`}
      submitLabel="Set offset"
      disabled={offset === null}
      onSubmit={() => offset !== null && onSet(offset)}
      onClose={onClose}
    >
      <TextField
        label="Offset"
        inputMode="numeric"
        value={text}
        onChange={setText}
        hint={offset !== null && effect(row, offset)}
        error={text && offset === null ? `Enter a whole number up to ${row.end}.` : null}
      />
    </FormDialog>
  )
}

/** The worker changes the offsets, and only those of a stopped connector. */
export function Offsets({ name, isStopped }: { name: string; isStopped: boolean }) {
  const path = url('/api/connector/offsets', { name })
  const query = useQuery<Row[]>(path, { interval: 10_000 })
  const [editing, setEditing] = useState<Row>()
  const [resetting, setResetting] = useState(false)
  useEffect(query.refresh, [isStopped])
  const set = async ({ topic, partition }: Row, offset: number) => {
    await api.put(path, [{ topic, partition, offset }])
    toast(`Set the offset of ${topic}-${partition}`)
    query.refresh()
  }
  const reset = async () => {
    await api.delete(path)
    toast(`Reset the offsets of ${name}`)
    query.refresh()
  }
  const columns: Column<Row>[] = [
    { title: 'Topic', value: ({ topic }) => topic },
    { title: 'Partition', numeric: true, value: ({ partition }) => partition },
    { title: 'Offset', numeric: true, value: ({ committed }) => committed },
    { title: 'End', numeric: true, value: ({ end }) => end },
    {
      title: 'Actions',
      class: 'actions',
      render: (row) => (
        <Button small disabled={!isStopped} aria-label={`Set ${partitionName(row)}`} onClick={() => setEditing(row)}>
          Set
        </Button>
      ),
    },
  ]
  const resetButton = (
    <Button variant="danger" disabled={!isStopped} onClick={() => setResetting(true)}>
      Reset offsets
    </Button>
  )
  return (
    <>
      {!isStopped && <Notice>Stop the connector to change its offsets.</Notice>}
      <Loaded query={query}>
        {(rows) => (
          <Table
            label="Offsets"
            filter="Filter topics"
            toolbar={resetButton}
            columns={columns}
            rows={rows}
            rowKey={partitionName}
            empty={<Empty title="No partitions">The connector's topics do not exist.</Empty>}
          />
        )}
      </Loaded>
      {editing && (
        <SetOffset row={editing} onSet={(offset) => set(editing, offset)} onClose={() => setEditing(undefined)} />
      )}
      {resetting && (
        <Confirm
          title={`Reset the offsets of ${name}?`}
          confirmLabel="Reset all offsets"
          onConfirm={reset}
          onClose={() => setResetting(false)}
        >
          When it is resumed, the connector begins at its configured start position, by default the oldest record.
        </Confirm>
      )}
    </>
  )
}
