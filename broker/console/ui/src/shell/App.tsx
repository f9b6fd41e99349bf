import type { ComponentChildren } from 'preact'
import { useErrorBoundary, useLayoutEffect, useRef } from 'preact/hooks'
import { Empty, ErrorState, Loading, ToastRegion } from '../components'
import { ApiError, href, UNAUTHENTICATED_EVENT, useQuery, useRoute, useTimeZone } from '../lib'
import { SECTIONS } from '../routes'
import type { Session } from './session'
import { Sidebar } from './Sidebar'
import { SignIn } from './SignIn'

export function App() {
  const { data: session, error, refresh } = useQuery<Session>('/api/session')
  const wasSignedIn = useRef(false)
  useLayoutEffect(() => {
    addEventListener(UNAUTHENTICATED_EVENT, refresh)
    return () => removeEventListener(UNAUTHENTICATED_EVENT, refresh)
  }, [])

  if (!session)
    return <main class="centered">{error ? <ErrorState error={error} onRetry={refresh} /> : <Loading />}</main>
  if (!session.signed_in)
    return <SignIn mechanisms={session.mechanisms} expired={wasSignedIn.current} onSignedIn={refresh} />
  wasSignedIn.current = true
  return <Shell session={session} />
}

function Shell({ session }: { session: Session }) {
  const [section = '', item] = useRoute().path
  const Page = SECTIONS.find(({ path }) => path === section)?.page ?? NotFound
  useTimeZone()
  const main = useRef<HTMLElement>(null)

  // After navigation, the keyboard and screen readers continue at the start of the new page.
  useLayoutEffect(() => {
    scrollTo(0, 0)
    main.current?.focus({ preventScroll: true })
  }, [section, item])
  useLayoutEffect(() => {
    addEventListener('keydown', focusFilter)
    return () => removeEventListener('keydown', focusFilter)
  }, [])

  return (
    <div class="shell">
      <Sidebar session={session} current={section} />
      <main ref={main} class="stack" tabIndex={-1}>
        <ErrorBoundary key={`${section}/${item}`}>
          <Page />
        </ErrorBoundary>
      </main>
      <ToastRegion />
    </div>
  )
}

function focusFilter(event: KeyboardEvent) {
  const filter = document.querySelector<HTMLElement>('input[type=search]')
  if (event.key !== '/' || !filter || document.activeElement?.closest('input, textarea, select, dialog')) return
  event.preventDefault()
  filter.focus()
}

function ErrorBoundary({ children }: { children: ComponentChildren }) {
  const [error, reset] = useErrorBoundary((error) => reportError(error))
  return error ? <ErrorState error={ApiError.from(error)} onRetry={reset} /> : <>{children}</>
}

function NotFound() {
  return (
    <Empty
      title="Page not found"
      action={
        <a class="button" href={href([])}>
          Go to the overview
        </a>
      }
    />
  )
}
