import type { Problem } from '../../components'
import type { Replication } from '../topics/topic'

export interface Broker {
  id: number
  address: string | null
  rack: string | null
  state: 'up' | 'unreachable' | 'down'
  replicas: number
  leaders: number
  disk: { total_bytes: number; free_bytes: number } | null
}

export interface UnhealthyPartition extends Replication {
  topic: string
}

export interface Health {
  healthy: boolean
  problems: string[]
  details: Problem[]
  cluster_id: string | null
  brokers: Broker[]
  quorum: { leader: number } | null
  topic_count: number
  partition_count: number
  offline_partitions: UnhealthyPartition[]
  under_replicated_partitions: UnhealthyPartition[]
  warnings: string[]
}
