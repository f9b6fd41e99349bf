import { useState } from 'preact/hooks'
import { api, formatSeconds, formatTime, href, sentence, url } from '../lib'
import { Badge } from './Badge'
import { Button } from './Button'
import { FormDialog } from './Dialog'
import { Notice } from './States'
import { Table, type Column } from './Table'
import { toast } from './Toast'

/** From the most severe. Only a fault is red. */
const TONES = { fault: 'danger', warning: 'warning', notice: 'info' } as const

export interface Problem {
  kind: string
  /** Older workers send none. */
  severity?: keyof typeof TONES
  subject_type: string
  subject: string
  part?: string
  since_ms: number | null
  cause: string
  remedy: string
}

/** What the API adds to a topic or a group. */
export interface Checked {
  problems?: Problem[] | null
  /** Some broker's problems may be missing. */
  problems_incomplete?: boolean
  open_transactions?: string[]
}

const PAGES: Record<string, string> = {
  broker: 'brokers',
  topic: 'topics',
  group: 'groups',
  share_group: 'groups',
  connector: 'pipelines',
  rule: 'pipelines',
}

const words = (name: string) => name.charAt(0).toUpperCase() + name.slice(1).replaceAll('_', ' ')

export const severityOf = ({ severity }: Problem) => severity ?? 'fault'
export const problemTone = (problem: Problem) => TONES[severityOf(problem)]
export const problemName = ({ kind }: Problem) => words(kind)

const rank = (problem: Problem) => Object.keys(TONES).indexOf(severityOf(problem))

export const mostSevere = (problems: Checked['problems']) => problems?.toSorted((a, b) => rank(a) - rank(b))[0]

export function ProblemBadge({ problem }: { problem?: Problem }) {
  if (!problem) return null
  return (
    <Badge tone={problemTone(problem)} title={`${words(severityOf(problem))}: ${problem.cause}`}>
      {problemName(problem)}
    </Badge>
  )
}

/** The name of the cluster link that has this problem, if any. */
export const linkOf = ({ subject_type, subject }: Problem) =>
  subject_type === 'cluster' ? /^link (\S+)$/.exec(subject)?.[1] : undefined

function renderSubject(problem: Problem) {
  const { subject_type, subject, part } = problem
  const link = linkOf(problem)
  const [type, page, name] = link ? ['link', 'links', link] : [subject_type, PAGES[subject_type], subject]
  return (
    <>
      {words(type)} {page ? <a href={href([page, name])}>{name}</a> : name}
      {part && <div class="muted">{part}</div>}
    </>
  )
}

function renderAge({ since_ms }: Problem) {
  if (since_ms === null) return 'Unknown'
  const seconds = Math.max(1, Math.round((Date.now() - since_ms) / 1000))
  return <span title={`Since ${formatTime(since_ms)}`}>{formatSeconds(seconds)}</span>
}

/** A remedy puts commands between backticks. */
const withCode = (text: string) =>
  text.split('`').map((piece, index) => (index % 2 ? <code key={index}>{piece}</code> : piece))

const COLUMNS: Column<Problem>[] = [
  {
    title: 'Severity',
    value: (problem) => `${rank(problem)} ${severityOf(problem)}`,
    render: (problem) => <Badge tone={problemTone(problem)}>{words(severityOf(problem))}</Badge>,
  },
  { title: 'Problem', class: 'nowrap', value: problemName },
  { title: 'Subject', class: 'subject', value: ({ subject }) => subject, render: renderSubject },
  { title: 'Duration', class: 'nowrap', value: ({ since_ms }) => since_ms, render: renderAge, filtered: false },
]

/** These stay until somebody acknowledges them. */
const isAcknowledgeable = ({ kind, subject_type }: Problem) =>
  PAGES[subject_type] === 'groups' && ['records_lost', 'workers_missing'].includes(kind)

function Acknowledge({ group, problems, onClose }: { group: string; problems: Problem[]; onClose: () => void }) {
  const acknowledge = async () => {
    await api.post(url('/api/group/acknowledge', { name: group }))
    toast(`Acknowledged the problems of ${group}`)
  }
  const cleared = problems.filter((problem) => problem.subject === group && isAcknowledgeable(problem))
  return (
    <FormDialog title="Acknowledge" submitLabel="Acknowledge" onSubmit={acknowledge} onClose={onClose}>
      <p>
        This clears these problems of group <strong>{group}</strong> for everybody. It restores no records and changes
        no offsets.
      </p>
      {cleared.map((problem, index) => (
        <Notice key={index} tone="neutral">
          {sentence([problem.part, problem.cause].filter(Boolean).join(': '))}
        </Notice>
      ))}
    </FormDialog>
  )
}

const PAGE_SIZE = 10

/** Shows nothing if all is well. */
export function ProblemTable({ problems, open_transactions = [], onChanged }: Checked & { onChanged?: () => void }) {
  const [acknowledging, setAcknowledging] = useState<string>()
  const close = () => {
    setAcknowledging(undefined)
    onChanged?.()
  }
  const explain = (problem: Problem) => (
    <>
      {sentence(problem.cause)}
      <div class="muted">{withCode(problem.remedy)}</div>
      {isAcknowledgeable(problem) && (
        <Button small onClick={() => setAcknowledging(problem.subject)}>
          Acknowledge
        </Button>
      )}
    </>
  )
  return (
    <>
      {problems && problems.length > 0 && (
        <Table
          label="Problems"
          filter={problems.length > PAGE_SIZE ? 'Filter problems' : undefined}
          columns={[
            ...COLUMNS,
            { title: 'Cause and remedy', class: 'prose', value: ({ cause }) => cause, render: explain },
          ]}
          sort={{ by: 'Severity' }}
          rows={problems}
          rowKey={({ kind, subject_type, subject, part }) => JSON.stringify([kind, subject_type, subject, part])}
          pageSize={PAGE_SIZE}
        />
      )}
      {acknowledging !== undefined && <Acknowledge group={acknowledging} problems={problems ?? []} onClose={close} />}
      {open_transactions.map((text) => (
        <Notice key={text}>For read_committed consumers, {text}.</Notice>
      ))}
    </>
  )
}
