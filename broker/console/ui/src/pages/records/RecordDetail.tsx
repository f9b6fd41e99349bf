import type { ComponentChildren } from 'preact'
import { useMemo } from 'preact/hooks'
import { Badge, CodeView, ErrorNotice, Notice, Properties } from '../../components'
import { formatBytes, formatTime, href, sentence, url, useQuery } from '../../lib'
import {
  ENCODINGS,
  FORMATS,
  hexDump,
  indentJson,
  inlineText,
  placeOf,
  recordHref,
  type KafkaRecord,
  type Payload,
  type Reading,
} from './record'
import './records.css'

interface Props {
  record: KafkaRecord
  reading?: Reading
}

function Content({ payload: { encoding, text }, label }: { payload: Payload; label: string }) {
  const content = useMemo(() => {
    if (encoding === 'base64') return { value: hexDump(atob(text)) }
    const json = indentJson(text)
    return json ? { value: json, language: 'json' as const } : { value: text }
  }, [encoding, text])
  return <CodeView label={label} {...content} />
}

function Part({ record, reading, part }: Props & { part: 'key' | 'value' }) {
  const payload = record[part]
  const label = part === 'key' ? 'Key' : 'Value'
  if (!payload) {
    return (
      <div class="row">
        <strong>{label}</strong>
        <span class="muted">{part === 'key' ? 'None' : 'None (tombstone)'}</span>
      </div>
    )
  }
  const { encoding, size, schema_id: id, error, truncated } = payload
  const format = reading?.[`${part}_format`]
  const chosen = FORMATS.find(({ value }) => value === format && value !== 'auto' && value !== 'text' && !error)
  return (
    <div class="record-part">
      <div class="row">
        <strong>{label}</strong>
        <Badge>{chosen?.label ?? ENCODINGS[encoding]}</Badge>
        {id !== null && !error && <a href={href(['schemas'], { id })}>Schema {id}</a>}
        <span class="muted grow">{formatBytes(size)}</span>
        <a
          href={url('/api/record/bytes', { ...placeOf(record), part, isolation: reading?.isolation })}
          download={`${record.topic}-${record.partition}-${record.offset}-${part}.bin`}
        >
          Download {part}
        </a>
      </div>
      {error && <Notice tone="warning">{sentence(error)}</Notice>}
      {truncated && <span class="muted">Only the beginning is shown. Download the {part} to get all of it.</span>}
      {size > 0 && <Content payload={payload} label={label} />}
    </div>
  )
}

/** Shows a record as given. */
export function RecordDetail({ record, reading }: Props) {
  const { topic, partition, offset, timestamp, key, value, headers, truncated } = record
  return (
    <div class="stack record-detail">
      <div class="row">
        <a href={recordHref(record, reading)}>
          {topic}, partition {partition}, offset {offset}
        </a>
        <span class="muted">{formatTime(timestamp, { millis: true })}</span>
      </div>
      <Part record={record} reading={reading} part="key" />
      <Part record={record} reading={reading} part="value" />
      {headers.length > 0 && (
        <div class="record-part" role="group" aria-label="Headers">
          <strong>Headers</strong>
          <Properties
            items={headers.map(({ key, value }) => [
              key,
              value ? <span class="mono">{inlineText(value)}</span> : <span class="muted">null</span>,
            ])}
          />
          {truncated && !key?.truncated && !value?.truncated && (
            <span class="muted">The headers are shortened. To get all of them, run ottla topic consume --json.</span>
          )}
        </div>
      )}
    </div>
  )
}

export type Extra = (record: KafkaRecord) => ComponentChildren

/** Shows a record of a list, and loads what the list left out. */
export function ExpandedRecord({ record: preview, reading, extra }: Props & { extra?: Extra }) {
  const { data = preview, error } = useQuery<KafkaRecord>(
    preview.truncated ? url('/api/record', { ...placeOf(preview), ...reading }) : null,
  )
  return (
    <div class="stack">
      <ErrorNotice error={error} />
      {extra?.(data)}
      <RecordDetail record={data} reading={reading} />
    </div>
  )
}
