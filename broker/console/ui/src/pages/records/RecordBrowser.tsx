import { useLayoutEffect, useMemo, useState } from 'preact/hooks'
import { Button, Empty, ErrorNotice, ErrorState, Loading, Warnings } from '../../components'
import { formatNumber, href, navigate, plural, useRoute, useStream } from '../../lib'
import { ExportRecords } from './ExportRecords'
import { ImportRecords } from './ImportRecords'
import type { KafkaRecord } from './record'
import { RecordList, type ListOptions } from './RecordList'
import { ResendRecord } from './ResendRecord'
import { fromParams, readingOf, toParams, toRequest, type Search } from './search'
import { SearchForm } from './SearchForm'
import { SendRecord } from './SendRecord'
import type { Outcome } from './Serializers'

const LIVE_RECORDS = 200

/** A line of a search or a tail. */
interface Update {
  records: KafkaRecord[]
  scanned: number
  total: number
  skipped: number
  warnings: string[]
  cursor: unknown
}

/** A search, and the cursors that lead to its current page. */
interface Request {
  search: Search
  cursors: unknown[]
}

function useRecords(topic: string, request: Request) {
  const [result, setResult] = useState<Update>()
  const stream = useStream<Update>()
  const live = request.search.mode === 'live'
  const add = (old: Update | undefined, update: Update): Update => {
    const earlier = old?.records ?? []
    const records = live
      ? [...update.records.toReversed(), ...earlier].slice(0, LIVE_RECORDS)
      : [...earlier, ...update.records]
    return { ...update, records }
  }
  useLayoutEffect(() => {
    setResult(undefined)
    const body = { ...toRequest(topic, request.search), cursor: request.cursors.at(-1) }
    void stream.start(`/api/records/${live ? 'tail' : 'search'}`, body, (updates) =>
      setResult((old) => updates.reduce(add, old)),
    )
  }, [topic, request])
  return { ...stream, live, result }
}

function statusText({ result, live, running, status }: ReturnType<typeof useRecords>, filtered: boolean): string {
  const parts = status === 'cancelled' ? ['Stopped'] : live && running && result ? ['Live'] : []
  if (result)
    parts.push(filtered ? plural(result.records.length, 'match', 'matches') : plural(result.records.length, 'record'))
  if (result && live) parts.push(`${formatNumber(result.scanned)} read`)
  else if (result && (filtered || running))
    parts.push(`scanned ${formatNumber(result.scanned)} of ${plural(result.total, 'offset')}`)
  if (result?.skipped) parts.push(`${formatNumber(result.skipped)} arrived too fast to show`)
  return parts.join(' · ')
}

interface Props extends ListOptions {
  topic: string
  /** Hides the buttons that send records. */
  readOnly?: boolean
}

function Browser({ topic, readOnly, empty, extra, ...list }: Props) {
  const { path, query } = useRoute()
  const first = useMemo<Request>(() => ({ search: fromParams(query), cursors: [] }), [String(query)])
  const [later, setLater] = useState<Request>()
  const request = later?.search === first.search ? later : first
  const [dialog, setDialog] = useState<'send' | 'import' | 'export' | KafkaRecord>()
  const [sendWarnings, setSendWarnings] = useState<string[]>([])
  const state = useRecords(topic, request)
  const { result, live, running, status, error, cancel } = state
  const { search, cursors } = request
  const records = result?.records ?? []
  const openPage = (cursors: unknown[]) => setLater({ search, cursors })
  const filtered = Boolean(search.filter || search.where || search.mode === 'time')
  const reading = readingOf(search)

  const start = (next: Search) => {
    const target = href(path, toParams(next))
    if (target === href(path, toParams(search))) openPage([])
    else navigate(target)
  }
  const onClose = () => setDialog(undefined)
  const onSent = ({ warnings }: Outcome) => {
    setSendWarnings(warnings)
    if (!live) openPage([])
  }
  const actions = (record: KafkaRecord) => (
    <>
      {extra?.(record)}
      {!readOnly && (
        <div>
          <Button small onClick={() => setDialog(record)}>
            Send again
          </Button>
        </div>
      )}
    </>
  )

  const placeholder = () => {
    if (error?.kind === 'not_found' && empty) return empty
    if (error) return <ErrorState error={error} onRetry={() => openPage(cursors)} />
    if (running) return <Loading label={live && result ? 'Waiting for new records…' : 'Reading…'} />
    if (status === 'cancelled' || result?.warnings.length) return <Empty title="No records so far" />
    if (cursors.length) return <Empty title="No more records" />
    if (filtered || search.partition || search.mode === 'offset')
      return <Empty title="No matching records">Change the filters, the partition or the range.</Empty>
    return empty ?? <Empty title="No records">This topic has no {search.uncommitted ? '' : 'committed '}records.</Empty>
  }

  return (
    <div class="stack">
      <SearchForm search={search} onSearch={start} />
      <div class="row record-status">
        <span class="muted grow" role="status" aria-busy={running}>
          {statusText(state, filtered)}
        </span>
        {running && !live && result && <progress aria-label="Scanned" value={result.scanned} max={result.total} />}
        {running && (
          <Button small onClick={cancel}>
            Stop
          </Button>
        )}
        {live && !running && (
          <Button small onClick={() => openPage([])}>
            Start again
          </Button>
        )}
        {(cursors.length > 0 || Boolean(result?.cursor)) && (
          <>
            <Button small disabled={!cursors.length} onClick={() => openPage(cursors.slice(0, -1))}>
              Previous
            </Button>
            <Button
              small
              disabled={!running && !result?.cursor}
              busy={running}
              onClick={() => openPage([...cursors, result?.cursor])}
            >
              Next
            </Button>
          </>
        )}
        <Button small disabled={live} onClick={() => setDialog('export')}>
          Export
        </Button>
        {!readOnly && (
          <>
            <Button small onClick={() => setDialog('import')}>
              Import
            </Button>
            <Button small variant="primary" onClick={() => setDialog('send')}>
              Send record
            </Button>
          </>
        )}
      </div>
      <Warnings warnings={[...sendWarnings, ...(result?.warnings ?? [])]} />
      {records.length > 0 && <ErrorNotice error={error} />}
      <RecordList
        key={String(query)}
        {...list}
        reading={reading}
        extra={actions}
        records={records}
        empty={placeholder()}
        expanded={`${query.get('partition')}:${query.get('offset')}`}
        onExpand={live ? cancel : undefined}
      />
      {dialog === 'send' && <SendRecord topic={topic} onSent={onSent} onClose={onClose} />}
      {dialog === 'import' && <ImportRecords topic={topic} onSent={onSent} onClose={onClose} />}
      {dialog === 'export' && <ExportRecords topic={topic} search={search} onClose={onClose} />}
      {typeof dialog === 'object' && (
        <ResendRecord record={dialog} reading={reading} onSent={onSent} onClose={onClose} />
      )}
    </div>
  )
}

/** Searches, pages through and tails a topic. The search is in the URL's query. */
export function RecordBrowser(props: Props) {
  return <Browser key={props.topic} {...props} />
}
