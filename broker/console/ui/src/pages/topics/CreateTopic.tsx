import { useState } from 'preact/hooks'
import { CodeEditor, FormDialog, TextField, toast } from '../../components'
import { api, href, navigate } from '../../lib'
import { parseConfig } from './config'
import { MAX_PARTITIONS, MAX_REPLICAS } from './topic'

const COUNT = { type: 'number', min: 1, placeholder: 'Broker default' } as const

export function CreateTopic({ onClose }: { onClose: () => void }) {
  const [name, setName] = useState('')
  const [partitions, setPartitions] = useState('')
  const [replicas, setReplicas] = useState('')
  const [config, setConfig] = useState('')
  const create = async () => {
    const topic = {
      name: name.trim(),
      partitions: partitions ? Number(partitions) : null,
      replication_factor: replicas ? Number(replicas) : null,
      configs: parseConfig(config),
    }
    await api.post('/api/topics', topic)
    toast(`Created topic ${topic.name}`)
    navigate(href(['topics', topic.name]))
  }
  return (
    <FormDialog title="Create topic" submitLabel="Create" onSubmit={create} onClose={onClose}>
      <TextField
        label="Name"
        hint="Letters, digits, dots, underscores and hyphens."
        required
        value={name}
        onChange={setName}
      />
      <div class="fields">
        <TextField label="Partitions" {...COUNT} max={MAX_PARTITIONS} value={partitions} onChange={setPartitions} />
        <TextField label="Replication factor" {...COUNT} max={MAX_REPLICAS} value={replicas} onChange={setReplicas} />
      </div>
      <CodeEditor
        label="Configuration"
        hint="Optional. One key=value per line, such as cleanup.policy=compact."
        language="properties"
        rows={3}
        value={config}
        onChange={setConfig}
      />
    </FormDialog>
  )
}
