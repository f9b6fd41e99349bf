import { useEffect, useState } from 'preact/hooks'
import { Button, Empty, ErrorState, Loaded, Loading, Notice, Properties } from '../../components'
import { api, ApiError, formatBytes, formatNumber, formatTime, href, plural, url, useQuery } from '../../lib'
import { Verdict, type VerdictName } from './Verdict'

const FIRST_POLL_MS = 2000
const POLL_MAX_MS = 30_000
const FINDINGS_SHOWN = 3

interface Position {
  partition: number
  offset: number
}
interface Records {
  topic: string
  /** The archive must hold the topic with this id. */
  topicId?: string | null
  positions: Position[]
}
interface Sink {
  name: string
  audited: boolean
  running: boolean
}
interface StoredObject {
  url: string | null
  first_offset: number
  last_offset: number
  records: number
  bytes: number
  sha256: string
  stored_sha256: string | null
}
interface Finding {
  verdict: VerdictName
  reason: string
  manifest: string | null
  objects: StoredObject[]
  exact: boolean
  applies_until?: number | null
}
/** A finding, with the records of one partition that it holds for. */
interface Checked extends Finding {
  partition: number
  offsets: number[]
}
interface Check {
  findings?: Checked[]
  at?: number
  error?: ApiError
}

const mono = (text: string) => <span class="mono">{text}</span>
const countOf = (findings: Checked[]) => findings.reduce((sum, { offsets }) => sum + offsets.length, 0)

function describe(object: StoredObject): Parameters<typeof Properties>[0]['items'] {
  const { url, first_offset: first, last_offset: last, records, bytes, sha256, stored_sha256: stored } = object
  return [
    ['Object', url ? mono(url) : 'The name contains record values, so only the manifest shows it.'],
    ['Contents', `${plural(records, 'record')}, offsets ${first} to ${last}, ${formatBytes(bytes)}`],
    ['SHA-256 as written', mono(sha256)],
    ['SHA-256 now', stored ? mono(stored) : 'The object does not exist.'],
  ]
}

/** Has the worker verify every record, with one request for those that share an object. */
async function verify(name: string, records: Records, onProgress: (count: number) => void, signal: AbortSignal) {
  const findings: Checked[] = []
  const positions = [...records.positions].sort((a, b) => a.partition - b.partition || a.offset - b.offset)
  for (const [index, { partition, offset }] of positions.entries()) {
    const last = findings.at(-1)
    if (last?.partition === partition && (last.applies_until ?? -1) >= offset) {
      last.offsets.push(offset)
      continue
    }
    onProgress(index)
    const path = url('/api/audit/record', { name, topic: records.topic, topic_id: records.topicId, partition, offset })
    findings.push({ ...(await api.get<Finding>(path, signal)), partition, offsets: [offset] })
  }
  return findings
}

function FindingDetail({ verdict, reason, manifest, objects, exact, partition, offsets }: Checked) {
  const place =
    offsets.length > 1
      ? `${formatNumber(offsets.length)} records in offsets ${offsets[0]} to ${offsets.at(-1)}`
      : `offset ${offsets[0]}`
  return (
    <>
      <Verdict verdict={verdict}>
        {reason} Partition {partition}, {place}.
        {objects.length > 0 &&
          !exact &&
          ' The offset range has gaps, so the manifest alone does not show that a listed object has this record.'}
      </Verdict>
      {manifest && <Properties items={[...objects.flatMap(describe), ['Manifest', mono(manifest)]]} />}
    </>
  )
}

function InArchive({ sink, records }: { sink: Sink; records: Records }) {
  const [round, setRound] = useState(0)
  const [progress, setProgress] = useState<number>()
  const [{ findings, at, error }, setCheck] = useState<Check>({})
  const [showsAll, setShowsAll] = useState(false)
  const again = () => setRound(round + 1)
  useEffect(() => {
    const controller = new AbortController()
    let timer: number | undefined
    const check = async (delay: number) => {
      try {
        const findings = await verify(sink.name, records, setProgress, controller.signal)
        setCheck({ findings, at: Date.now() })
        // Any other verdict costs a download of the object, so it is not polled.
        if (findings.some(({ verdict }) => verdict === 'pending')) {
          timer = setTimeout(() => void check(Math.min(POLL_MAX_MS, 2 * delay)), delay)
        }
      } catch (cause) {
        if (controller.signal.aborted) return
        setCheck({ error: ApiError.from(cause) })
      }
      setProgress(undefined)
    }
    void check(FIRST_POLL_MS)
    return () => {
      controller.abort()
      clearTimeout(timer)
    }
  }, [round])

  const total = records.positions.length
  if (error) return <ErrorState error={error} onRetry={again} />
  if (!findings) return <Loading label={`Checked ${formatNumber(progress ?? 0)} of ${plural(total, 'record')}`} />
  const verified = findings.filter(({ verdict }) => verdict === 'whole')
  const ordered = [...findings.filter(({ verdict }) => verdict !== 'whole'), ...verified]
  return (
    <>
      <div class="row">
        <strong>
          {formatNumber(countOf(verified))} of {plural(total, 'record')} verified
        </strong>
        <span class="muted grow">Checked at {formatTime(at)}</span>
        <Button small busy={progress !== undefined} onClick={again}>
          Check again
        </Button>
      </div>
      {!sink.running && findings.some(({ verdict }) => verdict === 'pending') && (
        <Notice tone="warning">The connector is not running.</Notice>
      )}
      {ordered.slice(0, showsAll ? undefined : FINDINGS_SHOWN).map((finding) => (
        <FindingDetail key={`${finding.partition}:${finding.offsets[0]}`} {...finding} />
      ))}
      {!showsAll && ordered.length > FINDINGS_SHOWN && (
        <div class="row">
          <Button small onClick={() => setShowsAll(true)}>
            Show {formatNumber(ordered.length - FINDINGS_SHOWN)} more
          </Button>
        </div>
      )}
    </>
  )
}

/** Verifies records in the archive of each S3 sink that reads their topic. Mount it again for other records. */
export function ArchivedRecords(records: Records) {
  const query = useQuery<Sink[]>(url('/api/audit/sinks', { topic: records.topic }))
  if (query.data?.length === 0) {
    return (
      <Empty title="This topic is not archived">
        Create an S3 sink for {records.topic} with ottla.audit.enable=true.
      </Empty>
    )
  }
  return (
    <Loaded query={query}>
      {(sinks) =>
        sinks.map((sink) => (
          <div key={sink.name} class="stack" role="group" aria-label={sink.name}>
            <p>
              Connector <a href={href(['pipelines', sink.name, 'audit'])}>{sink.name}</a>
            </p>
            {sink.audited ? (
              <InArchive sink={sink} records={records} />
            ) : (
              <Notice tone="warning">
                This connector writes no manifests. Set ottla.audit.enable=true to trace future records.
              </Notice>
            )}
          </div>
        ))
      }
    </Loaded>
  )
}
