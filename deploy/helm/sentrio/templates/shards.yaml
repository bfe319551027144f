{{- /*
A StatefulSet for each shard, so that the scheduler and the disruption budgets know which pods hold
the same data. No pod's template depends on the number of shards or replicas: scaling restarts nothing.
*/}}
{{- $name := include "sentrio.name" . }}
{{- $config := deepCopy .Values.nodes.config }}
{{- if and .Values.tls.enabled (not .Values.outside.enabled) }}
{{- /* The certificate has the pods' names, and not their addresses. */}}
{{- $config = merge $config (dict "cluster-preferred-endpoint-type" "hostname") }}
{{- end }}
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
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: {{ max $.Values.nodes.minReadySeconds (ternary 30 0 $.Values.tls.enabled) }}
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  template:
    metadata:
      labels:
        {{- $labels | nindent 8 }}
      annotations:
        {{- include "sentrio.serverAnnotations" $ | nindent 8 }}
        {{- include "sentrio.moduleAnnotation" $ | indent 8 }}
    spec:
      terminationGracePeriodSeconds: {{ $.Values.nodes.terminationGracePeriodSeconds }}
      {{- include "sentrio.pod" (list $ true) | nindent 6 }}
      {{- include "sentrio.antiAffinity" $labels | nindent 6 }}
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
            {{- include "sentrio.directives" $config | indent 12 }}
            {{- include "sentrio.loadModules" $ | indent 12 }}
          ports:
            - {name: client, containerPort: 6379}
            - {name: bus, containerPort: 16379}
            - {name: metrics, containerPort: 9121}
          resources: {{ toJson $.Values.nodes.resources }}
          {{- include "sentrio.probes" $ | nindent 10 }}
          {{- include "sentrio.container" $ | nindent 10 }}
            - name: NODE_NAME
              value: $(POD_NAME).{{ include "sentrio.nodeDomain" $ }}
            - name: ANNOUNCE_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # A replica that migrated to another shard would escape the anti-affinity.
            - name: OPTIONS
              value: >-
                --protected-mode no
                --appendonly yes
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
