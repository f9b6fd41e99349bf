import { Empty, Loaded, PageHeader, Table, type Column } from '../../components'
import { href, useQuery, useRoute } from '../../lib'
import { lagColumns, linkState, readOnly, stateColumn, type Link } from './link'
import { LinkPage } from './LinkPage'

export function Links() {
  const [, name] = useRoute().path
  return name === undefined ? <LinkList /> : <LinkPage key={name} name={name} />
}

const COLUMNS: Column<Link>[] = [
  { title: 'Name', value: ({ name }) => name, render: ({ name }) => <a href={href(['links', name])}>{name}</a> },
  stateColumn(linkState),
  { title: 'Source', value: ({ source }) => source.join(', ') },
  { title: 'Mirrors', value: (link) => readOnly(link).length, numeric: true },
  ...lagColumns((link: Link) => readOnly(link).flatMap(({ partitions }) => partitions)),
]

function LinkList() {
  const query = useQuery<Link[]>('/api/links', { interval: 5000 })
  const empty = (
    <Empty title="No links" icon="links">
      <code>ottla link create</code> mirrors the topics of another cluster.
    </Empty>
  )
  return (
    <>
      <PageHeader title="Links" />
      <Loaded query={query}>
        {(links) => <Table label="Links" columns={COLUMNS} rows={links} rowKey={({ name }) => name} empty={empty} />}
      </Loaded>
    </>
  )
}
