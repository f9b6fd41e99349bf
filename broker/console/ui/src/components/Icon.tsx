const PATHS = {
  overview: 'M1.5 8.5h3l2-5.5 3 10 2-4.5h3',
  brokers: 'M3 1.5h10v13H3zM5.5 4.5h5M5.5 7h5M8 11.5v.1',
  topics: 'M2 2.5h12v4H2zM2 9.5h12v4H2zM5.5 2.5v4M9 2.5v4M5.5 9.5v4',
  groups: 'M2 2h4.5v4.5H2zM9.5 2H14v4.5H9.5zM2 9.5h4.5V14H2zM9.5 9.5H14V14H9.5z',
  links: 'M1.5 3h4v10h-4zM10.5 3h4v10h-4zM5.5 8h5M8.5 6l2 2-2 2',
  pipelines: 'M1.5 6h4v4h-4zM10.5 2h4v4h-4zM10.5 10h4v4h-4zM5.5 8H8M10.5 4H8v8h2.5',
  rules: 'M2 3h12L9.5 8.5V14l-3-1.5v-4z',
  schemas: 'M6 2H4v4.5L2 8l2 1.5V14h2M10 2h2v4.5L14 8l-2 1.5V14h-2',
  lock: 'M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2',
  empty: 'M2 9l2-6h8l2 6v4H2zM2 9h3.5l1 1.5h3l1-1.5H14',
  alert: 'M8 2l6.5 11.5h-13zM8 6.5V9M8 11.2v.1',
  check: 'M3 8.5l3.5 3.5L13 4.5',
  close: 'M4 4l8 8M12 4l-8 8',
}

export type IconName = keyof typeof PATHS

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  )
}
