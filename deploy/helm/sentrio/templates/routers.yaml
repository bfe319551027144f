{{- $name := include "sentrio.name" . }}
{{- $labels := include "sentrio.podLabels" (list . "router") }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "sentrio.metadata" (list . "-router") | nindent 2 }}
spec:
  replicas: {{ .Values.routers.count }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  template:
    metadata:
      {{- include "sentrio.podMetadata" (list . "router") | nindent 6 }}
    spec:
      {{- include "sentrio.pod" (list . "router") | nindent 6 }}
      {{- /* The preStop hook, the drain, and some time to exit. */}}
      terminationGracePeriodSeconds: {{ add 15 (div (get .Values.routers.config "router-drain-timeout" | default 15000) 1000) }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- $labels | nindent 14 }}
        {{- end }}
      containers:
        - name: router
          args:
            - router
            {{- include "sentrio.routerArguments" . | indent 12 }}
          ports:
            - {name: router, containerPort: 6379}
            - {name: metrics, containerPort: 9121}
          # The Service needs a moment to stop sending new clients to a pod that is going away.
          lifecycle:
            preStop: {exec: {command: [sleep, "5"]}}
          {{- include "sentrio.probes" . | nindent 10 }}
          {{- include "sentrio.container" (list . "router" .Values.routers.resources) | nindent 10 }}
            # The first pod, and any pod that is ready. Neither name changes with the cluster's size.
            - name: NODES
              value: >-
                {{ $name }}-shard-0-0.{{ include "sentrio.nodeDomain" . }}:6379
                {{ $name }}-cluster.{{ .Release.Namespace }}.svc:6379
---
{{ include "sentrio.disruptionBudget" (list . "-router" $labels) }}
