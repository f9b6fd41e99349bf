import { useId, useState } from 'preact/hooks'
import {
  Button,
  Dialog,
  ErrorNotice,
  Notice,
  SelectField,
  Table,
  TextField,
  toast,
  type Column,
} from '../../components'
import { api, fromLocalTime, plural, timeZone, useAction } from '../../lib'
import { partitionKey } from './common'
import type { Change, Group, Plan } from './types'

const TARGETS = [
  { value: 'start', label: 'The start' },
  { value: 'end', label: 'The end' },
  { value: 'time', label: 'A time' },
  { value: 'offset', label: 'An offset' },
  { value: 'shift', label: 'A shift from the current offset' },
]

interface ValueField {
  label: string
  type: 'datetime-local' | 'number'
  step?: number
  min?: number
  placeholder?: string
}

const VALUE_FIELDS: Record<string, ValueField> = {
  time: { label: 'Time', type: 'datetime-local', step: 1 },
  offset: { label: 'Offset', type: 'number', min: 0 },
  shift: { label: 'Shift by', type: 'number', placeholder: '-100 goes back' },
}

const COLUMNS: Column<Change>[] = [
  { title: 'Topic', value: ({ topic }) => topic },
  { title: 'Partition', value: ({ partition }) => partition, numeric: true },
  { title: 'Current offset', value: ({ current_offset }) => current_offset, numeric: true },
  { title: 'New offset', value: ({ new_offset }) => new_offset, numeric: true },
  { title: 'New lag', value: ({ new_lag }) => new_lag, numeric: true },
  { title: 'Note', value: ({ note }) => note ?? '' },
]

const INITIAL = { target: 'start', value: '', topic: '', partitions: '' }
type Form = typeof INITIAL

function request({ target, value, topic, partitions }: Form) {
  const number = target === 'time' ? fromLocalTime(value) : Number(value)
  if (!Number.isSafeInteger(number)) throw new Error(`${value} is out of range.`)
  return {
    target: target in VALUE_FIELDS ? { [target]: number } : target,
    topics: topic ? [partitions ? `${topic}:${partitions}` : topic] : [],
  }
}

function effect({ changes }: Plan): string {
  const moves = changes.map(({ current_offset, new_offset }) => new_offset - (current_offset ?? new_offset))
  const records = (sign: number) =>
    plural(
      moves.reduce((sum, move) => sum + Math.max(0, sign * move), 0),
      'record',
    )
  const first = changes.filter(({ current_offset }) => current_offset === null).length
  const rest = first ? `, not counting ${plural(first, 'partition')} without a current offset` : ''
  return `The group will read ${records(-1)} again and skip ${records(1)}${rest}.`
}

function Fields({ group, form, onChange }: { group: Group; form: Form; onChange: (form: Form) => void }) {
  const suggestions = useId()
  const topics = [...new Set(group.partitions.map(({ topic }) => topic))]
  const valueField = VALUE_FIELDS[form.target]
  return (
    <div class="grid">
      <TextField
        label="Topic"
        placeholder="All topics of the group"
        list={suggestions}
        value={form.topic}
        onChange={(topic) => onChange({ ...form, topic })}
      />
      <TextField
        label="Partitions"
        placeholder="All, or a list such as 0,2"
        disabled={!form.topic}
        value={form.partitions}
        onChange={(partitions) => onChange({ ...form, partitions })}
      />
      <SelectField
        label="Reset to"
        options={TARGETS}
        value={form.target}
        onChange={(target) => onChange({ ...form, target, value: '' })}
      />
      {valueField && (
        <TextField
          {...valueField}
          label={form.target === 'time' ? `Time (${timeZone()})` : valueField.label}
          required
          value={form.value}
          onChange={(value) => onChange({ ...form, value })}
        />
      )}
      <datalist id={suggestions}>
        {topics.map((topic) => (
          <option key={topic} value={topic} />
        ))}
      </datalist>
    </div>
  )
}

/** Sends the previewed offsets back to the server, so that it applies exactly those. */
export function ResetDialog({ group, onReset, onClose }: { group: Group; onReset: () => void; onClose: () => void }) {
  const [form, setForm] = useState(INITIAL)
  const [preview, setPreview] = useState<{ form: Form; plan: Plan }>()
  const plan = preview?.form === form ? preview.plan : undefined
  const { run, busy, error } = useAction((step: () => Promise<void>) => step())
  const members = group.members.length

  const load = async () => {
    setPreview(undefined)
    setPreview({ form, plan: await api.post<Plan>('/api/group/preview', { name: group.name, ...request(form) }) })
  }
  const apply = async () => {
    await api.put('/api/group/offsets', plan).finally(onReset)
    toast(`Reset the offsets of ${group.name}`)
    onClose()
  }
  const submit = (event: Event) => {
    event.preventDefault()
    void run(load)
  }
  return (
    <Dialog title="Reset offsets" wide busy={busy} onClose={onClose}>
      <form class="stack" onSubmit={submit}>
        {members > 0 && (
          <Notice tone="warning">
            The group has {plural(members, 'active member')}. Stop its consumers before you apply a reset.
          </Notice>
        )}
        <Fields group={group} form={form} onChange={setForm} />
        {plan && <Table label="Preview" columns={COLUMNS} rows={plan.changes} rowKey={partitionKey} pageSize={8} />}
        {plan && <p role="status">{effect(plan)}</p>}
        <ErrorNotice error={error} />
        <footer>
          <Button disabled={busy} onClick={onClose}>
            Cancel
          </Button>
          <Button type="submit" variant={plan ? 'default' : 'primary'} busy={busy && !plan}>
            Preview
          </Button>
          <Button variant="danger" disabled={!plan || members > 0} busy={plan && busy} onClick={() => void run(apply)}>
            Apply
          </Button>
        </footer>
      </form>
    </Dialog>
  )
}
