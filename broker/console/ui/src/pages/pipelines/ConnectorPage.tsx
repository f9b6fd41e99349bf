import { useEffect, useState } from 'preact/hooks'
import {
  Badge,
  Button,
  CodeView,
  Confirm,
  Empty,
  ErrorNotice,
  Loaded,
  Notice,
  PageHeader,
  ProblemTable,
  Section,
  Table,
  Tabs,
  toast,
  type Column,
} from '../../components'
import { api, href, navigate, url, useAction, useQuery } from '../../lib'
import { AuditStatus } from '../audit'
import {
  CLASS,
  connectorHref,
  health,
  isRule,
  otherWarnings,
  PIPELINES,
  typeName,
  type Detail,
  type PipelineList,
  type Task,
} from './connector'
import { DeadLetters } from './DeadLetters'
import { Diagram } from './Diagram'
import { Editor } from './Editor'
import { pipelines } from './graph'
import { Offsets } from './Offsets'

const DONE = { pause: 'Paused', resume: 'Resumed', stop: 'Stopped', restart: 'Restarted' }
/** Workers report a new state shortly after they accept a change, so the page polls faster for a moment. */
const SETTLE_MS = 3000

function StateBadge({ parts }: { parts: Omit<Task, 'id'>[] }) {
  const { label, tone } = health(
    parts.map(({ state }) => state),
    parts.find(({ trace }) => trace)?.trace,
    parts.flatMap(({ warnings }) => warnings ?? []),
    parts.flatMap(({ problems }) => problems ?? []),
  )
  return <Badge tone={tone}>{label}</Badge>
}

function Topics({ name, state }: { name: string; state: string }) {
  const query = useQuery<PipelineList>('/api/pipelines', { interval: 5000 })
  useEffect(query.refresh, [state])
  const connector = query.data?.connectors.find((connector) => connector.name === name)
  const connectors = connector ? [connector] : []
  return (
    <Section
      title="Topics"
      actions={connector?.group && <a href={href(['groups', connector.group])}>Lag by partition</a>}
    >
      <Loaded query={query}>
        {(list) => pipelines({ ...list, connectors }).map((pipeline) => <Diagram key={name} pipeline={pipeline} />)}
      </Loaded>
    </Section>
  )
}

function Tasks({ status, onRestart }: { status: Detail['status']; onRestart: (task: number) => void }) {
  const columns: Column<Task>[] = [
    { title: 'Task', value: ({ id }) => id },
    { title: 'State', value: ({ state }) => state, render: (task) => <StateBadge parts={[task]} /> },
    { title: 'Worker', value: ({ worker_id }) => worker_id || null },
    {
      title: 'Actions',
      class: 'actions',
      render: ({ id }) => (
        <Button small aria-label={`Restart task ${id}`} onClick={() => onRestart(id)}>
          Restart
        </Button>
      ),
    },
  ]
  return (
    <Section title="Tasks">
      {status.connector.trace && <CodeView label="Error of the connector" value={status.connector.trace} />}
      {status.tasks.flatMap(({ id, warnings = [], problems = [] }) =>
        otherWarnings(warnings, problems).map((text, index) => (
          <Notice key={`${id} ${index}`} tone="warning">
            Task {id}: {text}
          </Notice>
        )),
      )}
      <Table
        label="Tasks"
        columns={columns}
        rows={status.tasks}
        rowKey={({ id }) => id}
        empty={<Empty title="No tasks">The connector is stopped, or has not started yet.</Empty>}
        detail={({ id, trace }) => trace && <CodeView label={`Error of task ${id}`} value={trace} />}
      />
    </Section>
  )
}

function Delete({ name }: { name: string }) {
  const [asking, setAsking] = useState(false)
  const remove = async () => {
    await api.delete(url('/api/connector', { name }))
    toast(`Deleted ${name}`)
    navigate(PIPELINES.href)
  }
  return (
    <>
      <Button variant="danger" onClick={() => setAsking(true)}>
        Delete
      </Button>
      {asking && (
        <Confirm
          title={`Delete connector ${name}?`}
          confirmLabel="Delete connector"
          onConfirm={remove}
          onClose={() => setAsking(false)}
        >
          Its tasks stop, and its configuration is removed with any secrets in it. Its topics and offsets are kept.
        </Confirm>
      )}
    </>
  )
}

export function ConnectorPage({ name, tab }: { name: string; tab: string }) {
  const [changes, setChanges] = useState(1)
  useEffect(() => {
    const timer = setTimeout(() => setChanges(0), SETTLE_MS)
    return () => clearTimeout(timer)
  }, [changes])
  const query = useQuery<Detail>(url('/api/connector', { name }), { interval: changes ? 400 : 3000 })
  const changed = () => {
    setChanges((count) => count + 1)
    query.refresh()
  }
  const control = useAction(async (action: keyof typeof DONE, task?: number) => {
    await api.post(url('/api/connector/action', { name }), { action, task })
    toast(`${DONE[action]} ${task === undefined ? name : `task ${task}`}`)
    changed()
  })

  const { config = {}, status } = query.data ?? {}
  const parts = status ? [status.connector, ...status.tasks] : []
  const isStopped = status?.connector.state === 'STOPPED'
  const halted = ['PAUSED', 'STOPPED'].includes(status?.connector.state ?? '')
  const tabs = [
    { id: 'status', label: 'Status' },
    { id: 'configuration', label: 'Configuration' },
    ...(status?.type === 'source'
      ? []
      : [
          { id: 'offsets', label: 'Offsets' },
          { id: 'dead-letters', label: 'Dead letters' },
        ]),
    ...(config[CLASS]?.includes('S3Sink') ? [{ id: 'audit', label: 'Audit' }] : []),
  ].map((tab) => ({ ...tab, href: connectorHref(name, tab.id) }))
  const actions = (
    <>
      {isRule(config[CLASS]) && (
        <a class="button" href={href(['rules', name])}>
          Open rule
        </a>
      )}
      <Button aria-busy={control.busy} onClick={() => control.run(halted ? 'resume' : 'pause')}>
        {halted ? 'Resume' : 'Pause'}
      </Button>
      {!isStopped && (
        <Button aria-busy={control.busy} onClick={() => control.run('stop')}>
          Stop
        </Button>
      )}
      <Button aria-busy={control.busy} onClick={() => control.run('restart')}>
        Restart
      </Button>
      <Delete name={name} />
    </>
  )
  const content = ({ status }: Detail) => {
    if (tab === 'configuration') return <Editor name={name} onSaved={changed} />
    if (tab === 'offsets') return <Offsets name={name} isStopped={isStopped} />
    if (tab === 'audit') return <AuditStatus name={name} />
    if (tab === 'dead-letters') return <DeadLetters name={name} config={config} />
    return (
      <>
        <ProblemTable problems={parts.flatMap(({ problems }) => problems ?? [])} />
        <Topics name={name} state={parts.map(({ state }) => state).join()} />
        <Tasks status={status} onRestart={(task) => control.run('restart', task)} />
      </>
    )
  }
  return (
    <>
      <PageHeader
        title={name}
        parent={PIPELINES}
        description={typeName(config[CLASS])}
        actions={status && actions}
        badges={
          <>
            {status && <StateBadge parts={parts} />}
            {control.busy && <span class="spinner" />}
          </>
        }
      />
      <ErrorNotice error={control.error} />
      {status && <Tabs tabs={tabs} current={tab} />}
      <Loaded query={query}>{content}</Loaded>
    </>
  )
}
