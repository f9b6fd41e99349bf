import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { Badge, Table, type Column } from '../../components'
import { formatTime } from '../../lib'
import { ENCODINGS, inlineText, type KafkaRecord, type Payload, type Reading } from './record'
import { ExpandedRecord, type Extra } from './RecordDetail'

export interface ListOptions {
  label?: string
  /** Further columns, after the value. Their records may be shortened. */
  columns?: Column<KafkaRecord>[]
  /** Further content for an expanded record. */
  extra?: Extra
  empty?: ComponentChildren
}

interface Props extends ListOptions {
  records: KafkaRecord[]
  reading?: Reading
  /** The record that starts expanded, as "PARTITION:OFFSET". */
  expanded?: string
  onExpand?: () => void
}

const keyOf = ({ partition, offset }: KafkaRecord) => `${partition}:${offset}`

function preview(payload: Payload | null, absent: string) {
  if (!payload?.size) return <span class="muted">{payload ? 'empty' : absent}</span>
  return (
    <>
      {payload.encoding !== 'text' && <Badge>{ENCODINGS[payload.encoding]}</Badge>}
      <span class="mono">{inlineText(payload)}</span>
    </>
  )
}

/** A table of records, each of which can be expanded. */
export function RecordList({
  records,
  reading,
  label = 'Records',
  columns = [],
  extra,
  empty,
  expanded,
  onExpand,
}: Props) {
  const [open, setOpen] = useState(expanded)
  const toggle = (record: KafkaRecord) => {
    setOpen(open === keyOf(record) ? undefined : keyOf(record))
    onExpand?.()
  }
  const time = (record: KafkaRecord) => (
    <button type="button" class="record-toggle" aria-expanded={open === keyOf(record)} onClick={() => toggle(record)}>
      {formatTime(record.timestamp, { millis: true })}
    </button>
  )
  const own: Column<KafkaRecord>[] = [
    { title: 'Time', class: 'nowrap', render: time },
    { title: 'Partition', numeric: true, render: ({ partition }) => partition },
    { title: 'Offset', numeric: true, render: ({ offset }) => offset },
    { title: 'Key', render: ({ key }) => <div class="record-key truncate">{preview(key, 'null')}</div> },
    { title: 'Value', class: 'truncate', render: ({ value }) => preview(value, 'tombstone') },
  ]
  return (
    <div class="records">
      <Table
        label={label}
        columns={[...own, ...columns]}
        rows={records}
        rowKey={keyOf}
        pageSize={200}
        empty={empty}
        detail={(record) =>
          open === keyOf(record) && <ExpandedRecord record={record} reading={reading} extra={extra} />
        }
      />
    </div>
  )
}
