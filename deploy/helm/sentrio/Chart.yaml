apiVersion: v2
name: sentrio
description: A Redis-compatible cluster with synchronous replication, sentinels and routers
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.25.0-0"
keywords: [redis, valkey, cluster]
