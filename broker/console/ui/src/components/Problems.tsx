import { formatDuration, formatTime, href, sentence } from '../lib'
import { Badge } from './Badge'
import { Notice } from './States'
import { Table, type Column } from './Table'

export interface Problem {
  kind: string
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
  open_transactions?: string[]
}

const PAGES: Record<string, string> = {
  topic: 'topics',
  group: 'groups',
  share_group: 'groups',
  connector: 'pipelines',
  rule: 'pipelines',
}

const words = (name: string) => name.charAt(0).toUpperCase() + name.slice(1).replaceAll('_', ' ')

/** The name of the first problem. */
export const problemName = (problems: Checked['problems']) => problems?.[0] && words(problems[0].kind)

function renderSubject({ subject_type, subject, part }: Problem) {
  const page = PAGES[subject_type]
  return (
    <>
      {words(subject_type)} {page ? <a href={href([page, subject])}>{subject}</a> : subject}
      {part && <div class="muted">{part}</div>}
    </>
  )
}

function renderAge({ since_ms }: Problem) {
  if (since_ms === null) return 'Unknown'
  const seconds = Math.max(1, Math.round((Date.now() - since_ms) / 1000))
  return <span title={`Since ${formatTime(since_ms)}`}>{formatDuration(seconds * 1000)}</span>
}

/** A remedy puts commands between backticks. */
const withCode = (text: string) =>
  text.split('`').map((piece, index) => (index % 2 ? <code key={index}>{piece}</code> : piece))

const COLUMNS: Column<Problem>[] = [
  {
    title: 'Problem',
    class: 'nowrap',
    value: ({ kind }) => words(kind),
    render: ({ kind }) => <Badge tone="warning">{words(kind)}</Badge>,
  },
  { title: 'Subject', value: ({ subject }) => subject, render: renderSubject },
  { title: 'Duration', class: 'nowrap', value: ({ since_ms }) => since_ms, render: renderAge, filtered: false },
  {
    title: 'Cause and remedy',
    value: ({ cause }) => cause,
    render: ({ cause, remedy }) => (
      <>
        {sentence(cause)}
        <div class="muted">{withCode(remedy)}</div>
      </>
    ),
  },
]

const PAGE_SIZE = 10

/** Shows nothing if all is well. */
export function ProblemTable({ problems, open_transactions = [] }: Checked) {
  return (
    <>
      {problems && problems.length > 0 && (
        <Table
          label="Problems"
          filter={problems.length > PAGE_SIZE ? 'Filter problems' : undefined}
          columns={COLUMNS}
          rows={problems}
          rowKey={({ kind, subject_type, subject, part }) => JSON.stringify([kind, subject_type, subject, part])}
          pageSize={PAGE_SIZE}
        />
      )}
      {open_transactions.map((text) => (
        <Notice key={text}>For read_committed consumers, {text}.</Notice>
      ))}
    </>
  )
}
