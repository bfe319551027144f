{{- /*
A StatefulSet for each shard, so that the scheduler and the disruption budgets know which pods hold
the same data. No pod's template depends on the number of shards or replicas: scaling restarts nothing.
*/}}
{{- $name := include "sentrio.name" . }}
{{- range $shard := until (int .Values.shards) }}
{{- $suffix := printf "-shard-%d" $shard }}
{{- $labels := include "sentrio.podLabels" (list $ "node" $shard) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "sentrio.metadata" (list $ $suffix) | nindent 2 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ add1 $.Values.replicas }}
  # No pod is ready before all of them have formed a cluster.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  minReadySeconds: {{ max $.Values.nodes.minReadySeconds (ternary 30 0 $.Values.tls.enabled) }}
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  template:
    metadata:
      {{- include "sentrio.podMetadata" (list $ "node" $shard) | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: {{ $.Values.nodes.terminationGracePeriodSeconds }}
      {{- include "sentrio.pod" (list $ "node" $shard) | nindent 6 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "sentrio.podLabels" (list $ "node") | nindent 14 }}
      containers:
        - name: node
          args:
            - node
            {{- include "sentrio.nodeArguments" $ | indent 12 }}
          ports:
            - {name: client, containerPort: 6379}
            - {name: bus, containerPort: 16379}
            - {name: metrics, containerPort: 9121}
          {{- include "sentrio.probes" $ | nindent 10 }}
          {{- include "sentrio.container" (list $ "node" $.Values.nodes.resources) | nindent 10 }}
            # What CONFIG REWRITE has saved would outlive its removal from the values.
            - {name: KEEP_CONFIG, value: "no"}
            - name: NODE_NAME
              value: $(POD_NAME).{{ include "sentrio.nodeDomain" $ }}
            - name: ANNOUNCE_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # A replica that migrated to another shard would escape the anti-affinity.
            - name: OPTIONS
              value: >-
                --protected-mode no
                {{- if not (hasKey $.Values.nodes.config "latency-monitor-threshold") }}
                --latency-monitor-threshold 50
                {{- end }}
                --shutdown-on-sigterm failover
                --shutdown-timeout {{ div (mul 3 $.Values.nodes.terminationGracePeriodSeconds) 4 }}
                --cluster-enabled yes
                --cluster-allow-replica-migration no
                --sync-sentinels
                {{- range until (int $.Values.sentinels.count) }}
                {{ $name }}-sentinel-{{ . }}.{{ include "sentrio.sentinelDomain" $ }}:26379
                {{- end }}
            {{- if $.Values.outside.enabled }}
            - name: OUTSIDE_ADDRESS
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            - {name: OUTSIDE_PORTS, value: {{ add $.Values.outside.firstPort (mul 10 $shard) | quote }}}
            - {name: INSIDE, value: {{ join " " $.Values.outside.podNetworks | quote }}}
            {{- end }}
  {{- include "sentrio.claims" $.Values.nodes.storage | nindent 2 }}
---
{{ include "sentrio.disruptionBudget" (list $ $suffix $labels) }}
{{- end }}
