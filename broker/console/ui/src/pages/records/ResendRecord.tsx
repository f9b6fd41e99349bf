import { useState } from 'preact/hooks'
import { FormDialog, Notice, TextField } from '../../components'
import { api } from '../../lib'
import { placeOf, type KafkaRecord, type Reading } from './record'
import { announce, type Outcome, type SentOne } from './Serializers'

interface Props {
  record: KafkaRecord
  reading: Reading
  onSent: (outcome: Outcome) => void
  onClose: () => void
}

export function ResendRecord({ record, reading: { isolation }, onSent, onClose }: Props) {
  const [topic, setTopic] = useState(record.topic)
  const send = async () => {
    const source = { ...placeOf(record), isolation }
    const sent = await api.post<SentOne>('/api/records/resend', { topic: topic.trim(), source })
    announce(sent)
    onSent(sent)
  }
  return (
    <FormDialog
      title="Send the record again"
      submitLabel="Send"
      danger={!record.value}
      onSubmit={send}
      onClose={onClose}
    >
      <p>
        Sends the key, the value and the headers of partition {record.partition}, offset {record.offset} byte for byte,
        with the current time. Consumers process the copy as a new record.
      </p>
      {!record.value && (
        <Notice tone="warning">In a compacted topic, a tombstone deletes the earlier records with this key.</Notice>
      )}
      <TextField label="Topic" required value={topic} onChange={setTopic} />
    </FormDialog>
  )
}
