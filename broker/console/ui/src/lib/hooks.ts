import { useLayoutEffect, useRef, useState } from 'preact/hooks'
import { api, ApiError, stream } from './api'

const MAX_BACKOFF_MS = 30_000
const TIMEOUT_MS = 60_000

export interface Query<T> {
  /** The latest response. It is kept when a later request fails. */
  data?: T
  error?: ApiError
  /** When `data` arrived, in milliseconds since the epoch. */
  updatedAt?: number
  refresh: () => void
}

/**
 * Loads `path`, unless it is null, and polls it if `interval` (milliseconds) is given.
 * Backs off after failures and pauses while the tab is hidden. Render the result with `Loaded`.
 */
export function useQuery<T>(path: string | null, { interval }: { interval?: number } = {}): Query<T> {
  const [state, setState] = useState<Omit<Query<T>, 'refresh'> & { path?: string }>({})
  const [refreshes, setRefreshes] = useState(0)

  useLayoutEffect(() => {
    if (path === null) return
    const controller = new AbortController()
    const { signal } = controller
    let timer: number | undefined
    let failures = 0

    const loadWhenVisible = () => {
      if (document.hidden) document.addEventListener('visibilitychange', loadWhenVisible, { once: true, signal })
      else void load()
    }
    const load = async () => {
      let delay = interval
      try {
        const data = await api.get<T>(path, AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]))
        if (signal.aborted) return
        failures = 0
        setState({ path, data, updatedAt: Date.now() })
      } catch (cause) {
        if (signal.aborted) return
        const error = ApiError.from(cause)
        const transient = error.kind === 'unavailable'
        setState((old) => (transient && old.path === path ? { ...old, error } : { path, error }))
        if (transient || interval) delay = Math.min(MAX_BACKOFF_MS, (interval ?? 1000) * 2 ** failures++)
      }
      if (delay) timer = setTimeout(loadWhenVisible, delay * (0.9 + Math.random() * 0.2))
    }

    void load()
    return () => {
      controller.abort()
      clearTimeout(timer)
    }
  }, [path, interval, refreshes])

  return { ...(state.path === path ? state : {}), refresh: () => setRefreshes((count) => count + 1) }
}

/** Tracks a change that the user starts. `run` never throws, and ignores calls while one is in progress. */
export function useAction<A extends unknown[]>(action: (...args: A) => unknown) {
  const [state, setState] = useState<{ busy: boolean; error?: ApiError }>({ busy: false })
  const running = useRef(false)
  const run = async (...args: A) => {
    if (running.current) return
    running.current = true
    setState({ busy: true })
    try {
      await action(...args)
      setState({ busy: false })
    } catch (error) {
      setState({ busy: false, error: ApiError.from(error) })
    }
    running.current = false
  }
  return { ...state, run }
}

export type StreamStatus = 'idle' | 'running' | 'done' | 'cancelled' | 'failed'

/** Runs one `stream` at a time. Starting another or leaving the page cancels it. */
export function useStream<T>() {
  const [state, setState] = useState<{ status: StreamStatus; error?: ApiError }>({ status: 'idle' })
  const current = useRef<AbortController>(null)
  useLayoutEffect(() => () => current.current?.abort(), [])

  const start = async (path: string, body: unknown, onLines: (lines: T[]) => void) => {
    current.current?.abort()
    const controller = (current.current = new AbortController())
    setState({ status: 'running' })
    try {
      await stream(path, body, onLines, controller.signal)
      if (!controller.signal.aborted) setState({ status: 'done' })
    } catch (error) {
      if (!controller.signal.aborted) setState({ status: 'failed', error: ApiError.from(error) })
      controller.abort()
    }
  }
  const cancel = () => {
    current.current?.abort()
    setState((old) => (old.status === 'running' ? { status: 'cancelled' } : old))
  }
  return { ...state, running: state.status === 'running', start, cancel }
}
