import { Loaded, Notice, PageHeader, ProblemTable, Stat, Stats, Warnings } from '../../components'
import { formatNumber, sentence, useQuery } from '../../lib'
import { Charts } from './Charts'
import type { Health } from './health'
import { Brokers, UnhealthyPartitions } from './tables'

export function OverviewPage() {
  const query = useQuery<Health>('/api/overview', { interval: 5000 })
  const id = query.data?.cluster_id
  return (
    <>
      <PageHeader
        title="Overview"
        actions={
          id && (
            <small>
              Cluster <code>{id}</code>
            </small>
          )
        }
      />
      <Loaded query={query}>
        {(health) => (
          <>
            {!query.error && <HealthLine health={health} />}
            <Warnings warnings={health.warnings} />
            <ProblemTable problems={health.details} />
            <Counts health={health} />
            <Brokers health={health} />
            <UnhealthyPartitions health={health} />
            <Charts />
          </>
        )}
      </Loaded>
    </>
  )
}

function HealthLine({ health }: { health: Health }) {
  if (!health.healthy) {
    return (
      <Notice tone={health.offline_partitions.length ? 'danger' : 'warning'}>
        <strong>Needs attention.</strong> {sentence(health.problems.join('; '))}.
      </Notice>
    )
  }
  if (health.warnings.length)
    return (
      <Notice>
        <strong>No problems found.</strong> Some checks could not run.
      </Notice>
    )
  return (
    <Notice tone="ok">
      <strong>Healthy.</strong> All brokers are up, all partitions are in sync, and no work is stalled.
    </Notice>
  )
}

function Counts({ health }: { health: Health }) {
  const total = health.brokers.length
  const up = health.brokers.filter(({ state }) => state === 'up').length
  const behind = health.under_replicated_partitions.length
  const offline = health.offline_partitions.length
  return (
    <Stats>
      <Stat label="Brokers up" value={`${up} of ${total}`} tone={up < total ? 'danger' : undefined} />
      <Stat label="Topics" value={formatNumber(health.topic_count)} />
      <Stat label="Partitions" value={formatNumber(health.partition_count)} />
      <Stat label="Under-replicated" value={formatNumber(behind)} tone={behind ? 'warning' : undefined} />
      <Stat label="Offline" value={formatNumber(offline)} tone={offline ? 'danger' : undefined} />
    </Stats>
  )
}
