import type { ComponentChildren, InputHTMLAttributes } from 'preact'
import { useId } from 'preact/hooks'

interface Labels {
  label: string
  hint?: ComponentChildren
  error?: string | null
}

export interface FieldProps<T = string> extends Labels {
  value: T
  onChange: (value: T) => void
  disabled?: boolean
}

interface Control {
  id: string
  'aria-describedby'?: string
  'aria-invalid': boolean
}

/** Connects a control with its label, and with its hint or error. */
export function Field({
  label,
  hint,
  error,
  children,
}: Labels & { children: (control: Control) => ComponentChildren }) {
  const id = useId()
  const note = error || hint
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {children({ id, 'aria-describedby': note ? `${id}-note` : undefined, 'aria-invalid': Boolean(error) })}
      {note && (
        <small id={`${id}-note`} role={error ? 'alert' : undefined}>
          {note}
        </small>
      )}
    </div>
  )
}

/** Omits from each member of a union. The attributes that an input allows depend on its `type`. */
type OmitEach<T, K extends PropertyKey> = T extends unknown ? Omit<T, K> : never

/** Takes the attributes of `<input>`, such as `type`, `required` and `placeholder`. */
export function TextField({
  label,
  hint,
  error,
  onChange,
  ...rest
}: FieldProps & OmitEach<InputHTMLAttributes, keyof FieldProps>) {
  return (
    <Field label={label} hint={hint} error={error}>
      {(control) => (
        <input
          autocomplete="off"
          autocapitalize="off"
          spellcheck={false}
          {...control}
          {...rest}
          onInput={(event) => onChange(event.currentTarget.value)}
        />
      )}
    </Field>
  )
}

interface SelectProps<T> extends FieldProps<T> {
  options: readonly (T | { value: T; label: string })[]
}

export function SelectField<T extends string>({ value, onChange, options, disabled, ...labels }: SelectProps<T>) {
  const choices = options.map((option) => (typeof option === 'string' ? { value: option, label: option } : option))
  return (
    <Field {...labels}>
      {(control) => (
        <select
          {...control}
          value={value}
          disabled={disabled}
          onChange={(event) => onChange(event.currentTarget.value as T)}
        >
          {choices.map(({ value, label }) => (
            <option key={value} value={value}>
              {label}
            </option>
          ))}
        </select>
      )}
    </Field>
  )
}

interface CheckboxProps {
  label: string
  checked: boolean
  disabled?: boolean
  onChange: (checked: boolean) => void
}

export function Checkbox({ label, onChange, ...rest }: CheckboxProps) {
  return (
    <label class="checkbox">
      <input type="checkbox" {...rest} onChange={(event) => onChange(event.currentTarget.checked)} />
      {label}
    </label>
  )
}
