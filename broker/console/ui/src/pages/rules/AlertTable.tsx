import type { ComponentChildren } from 'preact'
import { Table, type Column } from '../../components'
import { selected, textOf, type Fields } from './fields'

const COLUMNS_MAX = 12

export interface Alert {
  id: string
  fields: Fields
}

interface Props<T> {
  label: string
  alerts: T[]
  /** The columns before the rule's own. */
  leading: Column<T>[]
  pageSize?: number
  empty?: ComponentChildren
}

/** Alerts with one column for each field that the rule selects. */
export function AlertTable<T extends Alert>({ alerts, leading, ...table }: Props<T>) {
  const names = [...new Set(alerts.flatMap(({ fields }) => selected(fields)))]
  const columns = names.slice(0, COLUMNS_MAX).map((name): Column<T> => {
    const numeric = alerts.every(({ fields }) => /^(-?\d|null)/.test(fields.get(name) ?? 'null'))
    return {
      title: name,
      numeric,
      render: ({ fields }) => (
        <div class={`alert-cell truncate ${fields.get(name) === 'null' ? 'muted' : ''}`}>
          {textOf(fields.get(name))}
        </div>
      ),
    }
  })
  return (
    <>
      <Table {...table} columns={[...leading, ...columns]} rows={alerts} rowKey={({ id }) => id} />
      {names.length > COLUMNS_MAX && (
        <p class="muted">
          Showing {COLUMNS_MAX} of {names.length} columns. Open a row to see all of them.
        </p>
      )}
    </>
  )
}
