import { useId, useState } from 'preact/hooks'
import { Button, CodeEditor, Icon, TextField } from '../../components'
import { HIDDEN } from './connector'

/** A key of a connector class, as the worker describes it. */
export interface Definition {
  name: string
  type: string
  required: boolean
  default_value: string | null
  documentation: string | null
}

/** Keys whose values usually have several lines. */
const MULTILINE = /^sql$|\.(schema\.content|pem|certificates|certificate\.chain|keystore\.key|private\.key)$/

interface Props {
  name: string
  value: string
  definition?: Definition
  error?: string
  warning?: string
  onChange: (value: string) => void
  onRemove?: () => void
}

export function Setting({ name, value, definition, error, warning, onChange, onRemove }: Props) {
  const [multiline] = useState(MULTILINE.test(name) || value.includes('\n'))
  const [wasMasked] = useState(value === HIDDEN)
  const masked = value === HIDDEN
  const field = {
    label: name,
    error,
    hint: warning ? <span class="setting-warning">{warning}</span> : definition?.documentation,
    // The mask is not editable text, so typing replaces the secret and an empty field keeps it.
    value: masked ? '' : value,
    placeholder: masked ? 'Hidden. Leave empty to keep the stored value.' : (definition?.default_value ?? undefined),
    onChange: (text: string) => onChange(wasMasked && !text ? HIDDEN : text),
  }
  const secret = definition?.type === 'PASSWORD' && !value.startsWith('${')
  return (
    <div class="setting" data-key={name}>
      {multiline ? (
        <CodeEditor {...field} rows={4} language={name === 'sql' ? 'sql' : undefined} />
      ) : (
        <TextField {...field} {...(secret ? { type: 'password', autocomplete: 'new-password' } : { type: 'text' })} />
      )}
      {onRemove && (
        <Button variant="quiet" aria-label={`Remove ${name}`} onClick={onRemove}>
          <Icon name="close" />
        </Button>
      )}
    </div>
  )
}

export function AddSetting({ unused, onAdd }: { unused: Definition[]; onAdd: (key: string) => void }) {
  const [key, setKey] = useState('')
  const list = useId()
  const add = (event: Event) => {
    event.preventDefault()
    if (key.trim()) onAdd(key.trim())
    setKey('')
  }
  return (
    <div class="setting add-setting">
      <TextField
        label="Add a setting"
        placeholder="Search for a key"
        list={list}
        value={key}
        onChange={setKey}
        onKeyDown={(event) => event.key === 'Enter' && add(event)}
      />
      <Button onClick={add}>Add</Button>
      <datalist id={list}>
        {unused.map(({ name }) => (
          <option key={name} value={name} />
        ))}
      </datalist>
    </div>
  )
}
