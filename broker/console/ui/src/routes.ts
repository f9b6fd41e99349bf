import type { ComponentType } from 'preact'
import type { IconName } from './components'
import { Access } from './pages/access'
import { BrokersPage } from './pages/brokers'
import { Groups } from './pages/groups'
import { Links } from './pages/links'
import { OverviewPage } from './pages/overview'
import { Pipelines } from './pages/pipelines'
import { TopicsPage } from './pages/topics'
import { Rules } from './pages/rules'
import { Schemas } from './pages/schemas'

interface Section {
  /** The first segment of the route. The page reads the others with `useRoute`. */
  path: string
  label: string
  icon: IconName
  page: ComponentType
}

export const SECTIONS: Section[] = [
  {
    path: '',
    label: 'Overview',
    icon: 'overview',
    page: OverviewPage,
  },
  {
    path: 'brokers',
    label: 'Brokers',
    icon: 'brokers',
    page: BrokersPage,
  },
  {
    path: 'topics',
    label: 'Topics',
    icon: 'topics',
    page: TopicsPage,
  },
  {
    path: 'groups',
    label: 'Groups',
    icon: 'groups',
    page: Groups,
  },
  {
    path: 'links',
    label: 'Links',
    icon: 'links',
    page: Links,
  },
  {
    path: 'pipelines',
    label: 'Pipelines',
    icon: 'pipelines',
    page: Pipelines,
  },
  {
    path: 'rules',
    label: 'Rules',
    icon: 'rules',
    page: Rules,
  },
  {
    path: 'schemas',
    label: 'Schemas',
    icon: 'schemas',
    page: Schemas,
  },
  {
    path: 'access',
    label: 'Access and quotas',
    icon: 'lock',
    page: Access,
  },
]
