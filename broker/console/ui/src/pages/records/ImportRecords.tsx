import { useState } from 'preact/hooks'
import { Checkbox, Field, FormDialog, toast } from '../../components'
import { api, ApiError, formatBytes, plural } from '../../lib'
import { DEFAULT_SERIALIZERS, Serializers, serializersOf, withSchemas, type Outcome } from './Serializers'

/** As in the server. */
const FILE_BYTES_MAX = 10 << 20

function base64(file: File): Promise<string> {
  return new Promise((resolve, reject) => {
    const reader = new FileReader()
    reader.onload = () => resolve((reader.result as string).split(',').at(-1) ?? '')
    reader.onerror = () => reject(new ApiError('invalid', `Cannot read ${file.name}. Choose it again.`))
    reader.readAsDataURL(file)
  })
}

interface Props {
  topic: string
  onSent: (outcome: Outcome) => void
  onClose: () => void
}

export function ImportRecords({ topic, onSent, onClose }: Props) {
  const [file, setFile] = useState<File>()
  const [newPartitions, setNewPartitions] = useState(false)
  const [newTimestamps, setNewTimestamps] = useState(false)
  const [serializers, setSerializers] = useState(DEFAULT_SERIALIZERS)
  const send = async () => {
    if (!file) return
    if (file.size > FILE_BYTES_MAX)
      throw new ApiError(
        'invalid',
        `The file is larger than ${formatBytes(FILE_BYTES_MAX)}. Use ottla topic produce --import.`,
      )
    const sent = await api.post<Outcome & { records: number }>('/api/records/import', {
      topic,
      file: file.size ? await base64(file) : '',
      new_partitions: newPartitions,
      new_timestamps: newTimestamps,
      ...serializersOf(serializers),
    })
    toast(`Imported ${plural(sent.records, 'record')}${withSchemas(sent)}`)
    onSent(sent)
  }
  return (
    <FormDialog
      wide
      title={`Import records into ${topic}`}
      submitLabel="Import"
      disabled={!file}
      onSubmit={send}
      onClose={onClose}
    >
      <Field
        label="File"
        hint="An export, or JSON or CSV with the columns key and value. A mistake in it sends nothing."
      >
        {(control) => <input {...control} type="file" onChange={(event) => setFile(event.currentTarget.files?.[0])} />}
      </Field>
      <Checkbox label="New partitions, chosen by key" checked={newPartitions} onChange={setNewPartitions} />
      <Checkbox label="New timestamps" checked={newTimestamps} onChange={setNewTimestamps} />
      <Serializers topic={topic} value={serializers} onChange={setSerializers} />
    </FormDialog>
  )
}
