import { useEffect, useLayoutEffect, useState } from 'preact/hooks'
import { Button, Empty, ErrorState, Loading, Notice, type Column } from '../../components'
import { formatNumber, formatTime, href, plural, sentence, stream, useStream } from '../../lib'
import type { KafkaRecord } from '../records'
import { AlertTable, type Alert } from './AlertTable'
import { fieldsOf, textOf } from './fields'

const REFRESH_MS = 5000
const REFRESH_MAX_MS = 60_000

interface Page {
  records: KafkaRecord[]
  scanned: number
  total: number
  warnings: string[]
  cursor: unknown
}

const append = (page: Page | undefined, update: Page) => ({
  ...update,
  records: [...(page?.records ?? []), ...update.records],
})

/** A rule's alerts, newest first. Several rules can share a topic. */
export function Alerts({ name, topic }: { name: string; topic: string }) {
  const [cursors, setCursors] = useState<unknown[]>([])
  const [page, setPage] = useState<Page>()
  const { start, cancel, running, status, error } = useStream<Page>()
  const search = { topic, filter: `"_rule":${JSON.stringify(name)}`, cursor: cursors.at(-1) }
  useLayoutEffect(() => {
    setPage(undefined)
    void start('/api/records/search', search, (updates) => setPage((old) => updates.reduce(append, old)))
  }, [cursors])
  // The newest page is replaced only by a complete search. A slow or failed one delays the next.
  useEffect(() => {
    if (cursors.length || !(status === 'done' || error?.kind === 'not_found')) return
    const controller = new AbortController()
    const refresh = async (delay: number) => {
      const began = Date.now()
      let fresh: Page | undefined
      try {
        if (!document.hidden) {
          const collect = (updates: Page[]) => (fresh = updates.reduce(append, fresh))
          await stream('/api/records/search', search, collect, controller.signal)
          if (!controller.signal.aborted) setPage(fresh)
        }
        delay = Math.max(REFRESH_MS, 10 * (Date.now() - began))
      } catch {
        delay = Math.min(REFRESH_MAX_MS, 2 * delay)
      }
      if (!controller.signal.aborted) timer = setTimeout(() => void refresh(delay), delay)
    }
    let timer = setTimeout(() => void refresh(REFRESH_MS), REFRESH_MS)
    return () => {
      controller.abort()
      clearTimeout(timer)
    }
  }, [cursors, status])
  // The rule creates its topic when it starts.
  if (error && error.kind !== 'not_found') return <ErrorState error={error} onRetry={() => setCursors([...cursors])} />

  const alerts = (page?.records ?? [])
    .map((record) => ({
      ...record,
      id: `${record.partition}:${record.offset}`,
      fields: fieldsOf(record.value?.text ?? ''),
    }))
    // The search ignores letter case, and also matches nested fields.
    .filter(({ fields }) => !fields.has('_rule') || textOf(fields.get('_rule')) === name)
  const leading: Column<Alert & KafkaRecord>[] = [
    {
      title: 'Trace',
      class: 'alert-lead',
      render: ({ partition, offset }) => (
        <a href={href(['rules', name, 'evidence'], { topic, partition, offset })}>Evidence</a>
      ),
    },
    { title: 'Raised', class: 'alert-lead', render: ({ timestamp }) => formatTime(timestamp) },
  ]
  const unfinished = running || status === 'cancelled'
  return (
    <>
      <div class="row">
        <span class="muted grow" role="status">
          {page &&
            (unfinished
              ? `Searched ${formatNumber(page.scanned)} of ${plural(page.total, 'offset')}`
              : `${plural(alerts.length, 'alert')}, newest first`)}
        </span>
        {running && (
          <Button small onClick={cancel}>
            Stop
          </Button>
        )}
        <Button small busy={running} onClick={() => setCursors([])}>
          Refresh
        </Button>
        <Button small disabled={!cursors.length} onClick={() => setCursors(cursors.slice(0, -1))}>
          Newer
        </Button>
        <Button small disabled={!page?.cursor} onClick={() => setCursors([...cursors, page?.cursor])}>
          Older
        </Button>
      </div>
      {page?.warnings[0] && <Notice tone="warning">Some alerts may be missing. {sentence(page.warnings[0])}</Notice>}
      <AlertTable
        label="Alerts"
        alerts={alerts}
        leading={leading}
        empty={
          running ? (
            <Loading />
          ) : (
            <Empty title={cursors.length ? 'No older alerts' : 'No alerts so far'}>New ones appear here.</Empty>
          )
        }
      />
      {alerts.some(({ value }) => value?.truncated) && (
        <p class="muted">Long alerts are shortened. Their evidence has all fields.</p>
      )}
    </>
  )
}
