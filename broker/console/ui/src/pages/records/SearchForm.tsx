import { useLayoutEffect, useState } from 'preact/hooks'
import { Button, Checkbox, SelectField, TextField } from '../../components'
import { fromLocalTime, timeZone, toLocalTime } from '../../lib'
import { FORMATS } from './record'
import { MODES, type Search } from './search'

const MINUTE_MS = 60_000

type Draft = Omit<Search, 'time' | 'until'> & { time: string; until: string }

function toDraft({ time, until, ...rest }: Search): Draft {
  const hourAgo = (Math.floor(Date.now() / MINUTE_MS) - 60) * MINUTE_MS
  const text = (ms?: number) => (ms === undefined ? '' : toLocalTime(ms))
  return { ...rest, time: text(rest.mode === 'time' ? time : hourAgo), until: text(until) }
}

export function SearchForm({ search, onSearch }: { search: Search; onSearch: (search: Search) => void }) {
  const [draft, setDraft] = useState(() => toDraft(search))
  const zone = timeZone()
  useLayoutEffect(() => setDraft(toDraft(search)), [search, zone])

  const start = (draft: Draft) => {
    // A local time can occur twice, so an unchanged field keeps its instant.
    const instant = (text: string, old?: number) => {
      if (!text) return undefined
      return old !== undefined && toLocalTime(old) === text ? old : Math.max(0, fromLocalTime(text))
    }
    onSearch({ ...draft, time: instant(draft.time, search.time), until: instant(draft.until, search.until) })
  }
  const change = (changes: Partial<Draft>) => {
    const next = { ...draft, ...changes }
    setDraft(next)
    if (changes.mode !== 'time' && changes.mode !== 'offset') start(next)
  }
  const submit = (event: Event) => {
    event.preventDefault()
    start(draft)
  }
  const field = (name: 'time' | 'until' | 'offset' | 'partition' | 'filter' | 'where') => ({
    value: draft[name],
    onChange: (value: string) => setDraft({ ...draft, [name]: value }),
  })
  const time = { type: 'datetime-local', step: 0.001, max: '9999-12-31T23:59:59' } as const
  return (
    <form class="stack record-search" role="search" onSubmit={submit}>
      <div class="toolbar">
        <SelectField label="Show" options={MODES} value={draft.mode} onChange={(mode) => change({ mode })} />
        {draft.mode === 'time' && (
          <>
            <TextField label={`From (${zone})`} {...time} {...field('time')} />
            <TextField label={`Until (${zone})`} {...time} {...field('until')} />
          </>
        )}
        {draft.mode === 'offset' && (
          <div class="record-number">
            <TextField
              label="Offset"
              type="number"
              min={0}
              max={Number.MAX_SAFE_INTEGER}
              required
              {...field('offset')}
            />
          </div>
        )}
        <div class="record-number">
          <TextField
            label="Partition"
            type="number"
            min={0}
            max={2 ** 31 - 1}
            placeholder="All"
            {...field('partition')}
          />
        </div>
        <div class="grow">
          <TextField
            label="Filter"
            type="search"
            aria-keyshortcuts="/"
            placeholder="Text in the key, value or headers"
            {...field('filter')}
          />
        </div>
      </div>
      <div class="toolbar">
        <div class="grow">
          <TextField label="Where" placeholder="amount > 100 AND _key = 'alice'" {...field('where')} />
        </div>
        <SelectField
          label="Decode keys as"
          options={FORMATS}
          value={draft.key_format}
          onChange={(key_format) => change({ key_format })}
        />
        <SelectField
          label="Decode values as"
          options={FORMATS}
          value={draft.value_format}
          onChange={(value_format) => change({ value_format })}
        />
        <Checkbox label="Uncommitted" checked={draft.uncommitted} onChange={(uncommitted) => change({ uncommitted })} />
        <Button type="submit">Search</Button>
      </div>
    </form>
  )
}
