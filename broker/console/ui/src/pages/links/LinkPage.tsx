import {
  CodeView,
  linkOf,
  Loaded,
  PageHeader,
  ProblemTable,
  Properties,
  Section,
  Table,
  Warnings,
  type Column,
} from '../../components'
import { formatBytes, formatDuration, href, sentence, url, useQuery } from '../../lib'
import { useHealth } from '../overview/health'
import { lagColumns, linkState, mirrorState, StateBadge, stateColumn, type Link, type Mirror } from './link'

const PAGE_SIZE = 10

export function LinkPage({ name }: { name: string }) {
  const query = useQuery<[Link]>(url('/api/links', { name }), { interval: 5000 })
  const problems = useHealth().data?.details.filter((problem) => linkOf(problem) === name)
  return (
    <>
      <PageHeader
        title={name}
        parent={{ label: 'Links', href: href(['links']) }}
        badges={query.data && <StateBadge state={linkState(query.data[0])} />}
      />
      <Loaded query={query}>
        {([link]) => (
          <>
            <ProblemTable problems={problems} />
            <Warnings warnings={link.errors} />
            <Definition link={link} />
            <Failures link={link} />
            <Section title="Topics">
              <Table
                label="Topics"
                filter="Filter topics"
                columns={TOPIC_COLUMNS}
                rows={link.mirrors}
                rowKey={({ topic }) => topic}
              />
            </Section>
            <Aborted link={link} />
            <NotCopied link={link} />
          </>
        )}
      </Loaded>
    </>
  )
}

function Definition({ link }: { link: Link }) {
  const pattern = (text: string) => (text ? <code>{text}</code> : 'None')
  const synced = link.state === 'active' && link.groups ? link.groups_synced_ms_ago : null
  return (
    <Properties
      items={[
        ['Source', `${link.source.join(', ')} (cluster ${link.source_cluster_id})`],
        ['Topics', pattern(link.topics)],
        ['Excluded topics', pattern(link.excluded_topics)],
        [
          'Groups',
          <>
            {pattern(link.groups)} {synced !== null && <small>copied {formatDuration(synced)} ago</small>}
          </>,
        ],
        ['ACLs and quotas', link.copies_access ? 'Included' : 'Not included'],
        ['Throttle', link.throttle_bytes_per_s ? `${formatBytes(link.throttle_bytes_per_s)}/s per broker` : 'None'],
      ]}
    />
  )
}

const TOPIC_COLUMNS: Column<Mirror>[] = [
  { title: 'Name', value: ({ topic }) => topic, render: ({ topic }) => <a href={href(['topics', topic])}>{topic}</a> },
  stateColumn(mirrorState),
  { title: 'Partitions', value: ({ partitions }) => partitions.length, numeric: true },
  ...lagColumns(({ partitions }: Mirror) => partitions),
  {
    title: 'Missed offsets',
    value: ({ partitions }) => partitions.reduce((sum, each) => sum + each.missed_offsets, 0),
    numeric: true,
  },
]

const partitionsOf = (mirrors: Mirror[]) =>
  mirrors.flatMap(({ topic, partitions }) =>
    partitions.map((each) => ({ name: `${topic}-${each.partition}`, ...each })),
  )

function Failures({ link }: { link: Link }) {
  const following = partitionsOf(link.mirrors.filter(({ state }) => state === 'following'))
  const rows = following.flatMap(({ name, leader, diverged_offset, error }) => {
    if (leader === null) return { name, why: 'No leader has answered' }
    if (diverged_offset !== null) return { name, why: `It differs from the source from offset ${diverged_offset} on` }
    return error === null ? [] : { name, why: sentence(error) }
  })
  if (rows.length === 0) return null
  return (
    <Section title="Partitions with errors">
      <Table
        label="Partitions with errors"
        columns={[
          { title: 'Partition', value: ({ name }) => name },
          { title: 'Error', value: ({ why }) => why, class: 'prose' },
        ]}
        rows={rows}
        rowKey={({ name }) => name}
        pageSize={PAGE_SIZE}
      />
    </Section>
  )
}

function Aborted({ link }: { link: Link }) {
  const rows = partitionsOf(link.mirrors).flatMap(({ name, aborted }) => aborted.map((each) => ({ name, ...each })))
  if (rows.length === 0) return null
  return (
    <Section title="Aborted transactions">
      <p class="muted">The failover aborted these. Each may be committed in other partitions.</p>
      <Table
        label="Aborted transactions"
        columns={[
          { title: 'Partition', value: ({ name }) => name },
          { title: 'Producer ID', value: ({ producer_id }) => `${producer_id}`, class: 'mono' },
          { title: 'First offset', value: ({ first_offset }) => first_offset, numeric: true },
        ]}
        rows={rows}
        rowKey={({ name, first_offset }) => `${name} ${first_offset}`}
        pageSize={PAGE_SIZE}
      />
    </Section>
  )
}

/** Names come from the source, so a shell must take each as one word. */
const quoted = (word: string) =>
  /^[\w.:=/@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''").replace(/\p{Cc}/gu, ' ')}'`

function NotCopied({ link: { notes } }: { link: Link }) {
  if (notes.length === 0) return null
  return (
    <Section title="Not copied">
      <Table
        label="Not copied"
        filter={notes.length > PAGE_SIZE ? 'Filter items' : undefined}
        columns={[
          { title: 'Item', value: ({ text }) => text, class: 'prose' },
          {
            title: 'Command',
            render: ({ command }) => command && <CodeView label="Command" value={command.map(quoted).join(' ')} />,
          },
        ]}
        rows={notes}
        rowKey={(note) => JSON.stringify(note)}
        pageSize={PAGE_SIZE}
      />
    </Section>
  )
}
