import { useEffect, useRef, useState } from 'preact/hooks'
import { Button, Empty, ErrorNotice, FormDialog, Notice, TextField, type Column } from '../../components'
import { api, formatNumber, href, plural, UNKNOWN, url, useAction } from '../../lib'
import { headerText, RecordBrowser, type KafkaRecord } from '../records'
import { CLASS, connectorHref, isEnabled, isRule, type Config } from './connector'

const TOPIC = 'errors.deadletterqueue.topic.name'
const HEADERS = 'errors.deadletterqueue.context.headers.enable'

interface Selection {
  from: string | null
  to: string | null
  where: string[]
}

interface Progress {
  letters: number
  unmarked: number
  left: number
  failed: number
  superseded?: number
  unverified?: number
  warnings?: string[]
  waiting?: string
  done: boolean
  error: string | null
}

const header = (record: KafkaRecord, name: string) => headerText(record, `__connect.errors.${name}`) ?? UNKNOWN

function rootCause(record: KafkaRecord): string {
  const causes = header(record, 'exception.stacktrace').matchAll(/^Caused by: \S+: (.+)/gm)
  return [...causes].at(-1)?.[1] ?? header(record, 'exception.message')
}

const COLUMNS: Column<KafkaRecord>[] = [
  { title: 'Connector', class: 'nowrap', render: (record) => header(record, 'connector.name') },
  { title: 'Error', render: (record) => <div class="dead-letter-error">{rootCause(record)}</div> },
]

function ReplayDialog({ onStart, onClose }: { onStart: (selection: Selection) => void; onClose: () => void }) {
  const [from, setFrom] = useState('')
  const [to, setTo] = useState('')
  const [text, setText] = useState('')
  const start = () =>
    onStart({ from: from.trim() || null, to: to.trim() || null, where: text ? [`exception.stacktrace~${text}`] : [] })
  return (
    <FormDialog title="Replay dead letters" submitLabel="Replay" onSubmit={start} onClose={onClose}>
      <p>
        Fix the cause first. Each of this connector’s dead letters goes through it once more, unless it was replayed
        before. A record that fails again becomes a new dead letter.
      </p>
      <div class="fields">
        <TextField label="From" placeholder="The first" hint="An offset or a time" value={from} onChange={setFrom} />
        <TextField
          label="Before"
          placeholder="The end"
          hint="For example 2026-03-01T12:00Z"
          value={to}
          onChange={setTo}
        />
      </div>
      <TextField label="Error contains" placeholder="Any error" value={text} onChange={setText} />
    </FormDialog>
  )
}

function Running({ progress }: { progress?: Progress }) {
  const { letters = 0, left = 0, failed = 0, waiting } = progress ?? {}
  const total = Math.max(letters, left)
  return (
    <Notice
      tone={waiting ? 'warning' : 'info'}
      action={<progress aria-label="Replay" {...(left ? { value: total - left, max: total } : {})} />}
    >
      <strong>Replaying.</strong>{' '}
      {progress &&
        `${formatNumber(total)} selected, ${formatNumber(left)} left, ${formatNumber(failed)} failed again. `}
      {waiting ?? 'The replay continues if you leave this page.'}
    </Notice>
  )
}

function Outcome({ progress }: { progress: Progress }) {
  const { letters, failed, unmarked, superseded = 0, unverified = 0, warnings = [], error } = progress
  if (error) return <ErrorNotice error={{ message: `The replay failed: ${error}` }} />
  return (
    <Notice tone={failed || unmarked || warnings.length ? 'warning' : 'ok'}>
      <strong>
        {letters
          ? `Replayed ${plural(Math.max(0, letters - superseded - unverified), 'dead letter')}.`
          : 'No dead letters are left to replay in this selection.'}
      </strong>
      {failed > 0 && ` ${formatNumber(failed)} failed again.`}
      {unmarked > 0 && ` Skipped ${formatNumber(unmarked)} without error headers.`}
      {superseded > 0 && ` Skipped ${formatNumber(superseded)} because a later record has the same key.`}
      {unverified > 0 && ` Skipped ${formatNumber(unverified)} that may be superseded.`}
      {warnings.map((warning) => ` ${warning}.`)}
    </Notice>
  )
}

function useReplay(name: string) {
  const [progress, setProgress] = useState<Progress>()
  const [completed, setCompleted] = useState(0)
  const page = useRef(new AbortController()).current
  useEffect(() => () => page.abort(), [page])
  const action = useAction(async (selection: Selection) => {
    let latest: Progress | undefined
    setProgress(undefined)
    // The worker holds each request until the replay ends, or for five seconds.
    while (!latest?.done) {
      latest = await api.post<Progress>(url('/api/connector/replay', { name }), selection, page.signal)
      setProgress(latest)
    }
    setCompleted((count) => count + 1)
  })
  return { ...action, progress, completed }
}

export function DeadLetters({ name, config }: { name: string; config: Config }) {
  const [asking, setAsking] = useState(false)
  const { run, busy, error, progress, completed } = useReplay(name)
  const topic = config[TOPIC]?.trim()
  const replayable = !isRule(config[CLASS])
  if (!topic) {
    return (
      <Empty
        title="No dead letter topic"
        action={
          <a class="button" href={connectorHref(name, 'configuration')}>
            Edit configuration
          </a>
        }
      >
        To keep bad records and continue, set <code>errors.tolerance=all</code>, <code>{TOPIC}</code> and{' '}
        <code>{HEADERS}=true</code>.
      </Empty>
    )
  }
  return (
    <>
      <div class="row">
        <p class="muted grow">
          Bad records go to <a href={href(['topics', topic])}>{topic}</a>
          {replayable
            ? ', and stay there after a replay.'
            : '. A rule cannot replay them: send corrected records to its input.'}
        </p>
        {replayable && (
          <Button variant="primary" busy={busy} onClick={() => setAsking(true)}>
            Replay dead letters
          </Button>
        )}
      </div>
      {!isEnabled(config[HEADERS]) && (
        <Notice>
          Set <code>{HEADERS}=true</code> to record why each record failed.{replayable && ' A replay needs that.'}
        </Notice>
      )}
      <ErrorNotice error={error} />
      {busy ? <Running progress={progress} /> : progress?.done && <Outcome progress={progress} />}
      <RecordBrowser
        key={completed}
        topic={topic}
        label="Dead letters"
        readOnly
        columns={COLUMNS}
        empty={<Empty title="No dead letters" icon="check" />}
      />
      {asking && <ReplayDialog onStart={(selection) => void run(selection)} onClose={() => setAsking(false)} />}
    </>
  )
}
