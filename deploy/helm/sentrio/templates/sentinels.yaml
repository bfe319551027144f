{{- /* The sentinels' volumes hold the shards' in-sync sets, and matter as much as the nodes'. */}}
{{- $name := include "sentrio.name" . }}
{{- $labels := include "sentrio.podLabels" (list . "sentinel") }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "sentrio.metadata" (list . "-sentinel") | nindent 2 }}
spec:
  serviceName: {{ $name }}-sentinel
  replicas: {{ .Values.sentinels.count }}
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  minReadySeconds: {{ .Values.nodes.minReadySeconds }}
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  template:
    metadata:
      {{- include "sentrio.podMetadata" (list . "sentinel") | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: 20
      {{- include "sentrio.pod" (list . "sentinel") | nindent 6 }}
      containers:
        - name: sentinel
          args: [sentinel]
          ports:
            - {name: sentinel, containerPort: 26379}
            - {name: metrics, containerPort: 9121}
          {{- include "sentrio.probes" . | nindent 10 }}
          {{- include "sentrio.container" (list . "sentinel" .Values.sentinels.resources) | nindent 10 }}
            - {name: MONITORED, value: cluster}
            # Known by its name, a sentinel that has lost its volume replaces its former self.
            - name: SENTINEL
              value: |
                protected-mode no
                sentinel resolve-hostnames yes
                sentinel announce-hostnames yes
                sentinel announce-ip $(POD_NAME).{{ include "sentrio.sentinelDomain" . }}
                sentinel monitor-cluster cluster {{ $name }}-shard-0-0.{{ include "sentrio.nodeDomain" . }} 6379 {{ div .Values.sentinels.count 2 | add1 }}
                sentinel down-after-milliseconds cluster {{ int64 .Values.sentinels.downAfterMilliseconds }}
                sentinel failover-timeout cluster 60000
  {{- include "sentrio.claims" .Values.sentinels.storage | nindent 2 }}
---
{{ include "sentrio.disruptionBudget" (list . "-sentinel" $labels) }}
