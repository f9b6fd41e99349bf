import { useEffect, useRef, useState } from 'preact/hooks'
import { Button, Dialog, ErrorNotice, SelectField, Warnings } from '../../components'
import { plural, useStream } from '../../lib'
import { toRequest, type Search } from './search'

const FILE_FORMATS = [
  { value: 'jsonl', label: 'JSON Lines: exact bytes, for an import' },
  { value: 'csv', label: 'CSV: decoded text, for a spreadsheet' },
]

interface Update {
  text: string
  records: number
  scanned: number
  total: number
  warnings: string[]
}

function save(name: string, parts: string[]) {
  const href = URL.createObjectURL(new Blob(parts))
  Object.assign(document.createElement('a'), { href, download: name }).click()
  setTimeout(() => URL.revokeObjectURL(href), 60_000)
}

export function ExportRecords({ topic, search, onClose }: { topic: string; search: Search; onClose: () => void }) {
  const [format, setFormat] = useState('jsonl')
  const [progress, setProgress] = useState<Update>()
  const parts = useRef<string[]>([])
  const { start, running, status, error } = useStream<Update>()
  useEffect(() => {
    if (status === 'done') save(`${topic}.${format}`, parts.current)
  }, [status])

  const submit = (event: Event) => {
    event.preventDefault()
    parts.current = []
    setProgress(undefined)
    void start('/api/records/export', { search: toRequest(topic, search), format }, (updates) => {
      parts.current.push(...updates.map(({ text }) => text))
      setProgress(updates.at(-1))
    })
  }
  return (
    <Dialog title="Export records" onClose={onClose}>
      <form class="stack" onSubmit={submit}>
        <p>Saves the matches on all pages of this search, oldest first in each partition.</p>
        <SelectField
          label="File format"
          options={FILE_FORMATS}
          disabled={running}
          value={format}
          onChange={setFormat}
        />
        {progress && !error && (
          <div class="row" role="status">
            {running && <progress aria-label="Scanned" value={progress.scanned} max={progress.total} />}
            {running ? 'Found' : 'Exported'} {plural(progress.records, 'record')}
          </div>
        )}
        <Warnings warnings={progress?.warnings ?? []} />
        <ErrorNotice error={error} />
        <footer>
          <Button onClick={onClose}>{status === 'done' ? 'Done' : 'Cancel'}</Button>
          <Button type="submit" variant="primary" busy={running}>
            Download
          </Button>
        </footer>
      </form>
    </Dialog>
  )
}
