import { useState } from 'preact/hooks'
import {
  Button,
  Confirm,
  Empty,
  FormDialog,
  Loaded,
  SelectField,
  Table,
  TextField,
  toast,
  type Column,
} from '../../components'
import { api, href, url, useQuery } from '../../lib'

interface User {
  name: string
  credentials: { mechanism: string; iterations: number }[]
}

const DEFAULT_MECHANISM = 'SCRAM-SHA-512'

export function Users() {
  const query = useQuery<User[]>('/api/users', { interval: 5000 })
  const [dialog, setDialog] = useState<{ kind: 'password'; user?: string } | { kind: 'delete'; user: string }>()
  const close = () => {
    setDialog(undefined)
    query.refresh()
  }
  const actions = ({ name }: User) => (
    <>
      <a class="button small" href={href(['access', 'acls'], { principal: `User:${name}` })}>
        Show ACLs
      </a>{' '}
      <Button small onClick={() => setDialog({ kind: 'password', user: name })}>
        Change password
      </Button>{' '}
      <Button small onClick={() => setDialog({ kind: 'delete', user: name })}>
        Delete
      </Button>
    </>
  )
  const columns: Column<User>[] = [
    { title: 'Name', value: ({ name }) => name },
    { title: 'Mechanisms', value: ({ credentials }) => credentials.map(({ mechanism }) => mechanism).join(', ') },
    { title: 'Actions', render: actions, class: 'actions' },
  ]
  const create = (
    <Button variant="primary" onClick={() => setDialog({ kind: 'password' })}>
      Create user
    </Button>
  )
  const empty = (
    <Empty title="No SCRAM users" icon="lock">
      Users who log in with a certificate, a token or PLAIN are not listed here.
    </Empty>
  )
  return (
    <>
      <Loaded query={query}>
        {(users) => (
          <Table
            label="Users"
            filter="Filter users"
            columns={columns}
            rows={users}
            rowKey={({ name }) => name}
            toolbar={create}
            empty={empty}
          />
        )}
      </Loaded>
      {dialog?.kind === 'password' && <PasswordDialog user={dialog.user} onClose={close} />}
      {dialog?.kind === 'delete' && <DeleteDialog name={dialog.user} onClose={close} />}
    </>
  )
}

/** Changes the password of `user`, or creates a user if there is none. */
function PasswordDialog({ user, onClose }: { user?: string; onClose: () => void }) {
  const [name, setName] = useState(user ?? '')
  const [mechanism, setMechanism] = useState(DEFAULT_MECHANISM)
  const [password, setPassword] = useState('')
  const [repeated, setRepeated] = useState('')
  const submit = async () => {
    if (password !== repeated) throw new Error('The passwords differ. Type them again.')
    if (user) await api.put('/api/user/password', { name, password })
    else await api.post('/api/users', { name: name.trim(), password, mechanism })
    toast(user ? `Changed the password of ${name}` : `Created user ${name}`)
  }
  const title = user ? 'Change password' : 'Create user'
  const secret = { type: 'password', autocomplete: 'new-password', required: true } as const
  return (
    <FormDialog title={title} submitLabel={title} onSubmit={submit} onClose={onClose}>
      {user ? (
        <p>
          Clients of <strong>{user}</strong> need the new password for their next connection.
        </p>
      ) : (
        <TextField label="Name" required value={name} onChange={setName} />
      )}
      <TextField label="Password" {...secret} value={password} onChange={setPassword} />
      <TextField label="Repeat the password" {...secret} value={repeated} onChange={setRepeated} />
      {!user && (
        <SelectField
          label="Mechanism"
          options={[DEFAULT_MECHANISM, 'SCRAM-SHA-256']}
          value={mechanism}
          onChange={setMechanism}
        />
      )}
    </FormDialog>
  )
}

function DeleteDialog({ name, onClose }: { name: string; onClose: () => void }) {
  const remove = async () => {
    await api.delete(url('/api/user', { name }))
    toast(`Deleted user ${name}`)
  }
  return (
    <Confirm title="Delete user" confirmLabel="Delete user" typeToConfirm={name} onConfirm={remove} onClose={onClose}>
      <strong>{name}</strong> will no longer be able to log in with SCRAM. The user’s SCRAM connections are closed
      within 5 seconds. The user’s ACLs remain.
    </Confirm>
  )
}
