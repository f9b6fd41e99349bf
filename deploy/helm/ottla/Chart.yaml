apiVersion: v2
name: ottla
description: An event backbone for Kafka clients. Every acknowledged record is synced to disk.
type: application
# The chart and the broker are released together.
version: 0.3.0
appVersion: "0.3.0"
# topology.kubernetes.io/zone reaches pods by itself from 1.35 on; before, brokers simply have no rack.
kubeVersion: ">=1.30.0-0"
keywords: [kafka, streaming, raft]
