{{- /* The manager looks after the cluster's members: see deploy/container/shards.py. */}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "sentrio.metadata" (list . "-manager") | nindent 2 }}
spec:
  replicas: 1
  # Two managers with different sizes would undo each other's work.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "sentrio.podLabels" (list . "manager") | nindent 6 }}
  template:
    metadata:
      {{- include "sentrio.podMetadata" (list . "manager") | nindent 6 }}
    spec:
      {{- include "sentrio.pod" (list . "manager") | nindent 6 }}
      containers:
        - name: manager
          args: [manager]
          {{- include "sentrio.container" (list . "manager" .Values.manager.resources) | nindent 10 }}
            {{- include "sentrio.layout" . | nindent 12 }}
            - name: SENTINELS
              value: >-
                {{- range until (int .Values.sentinels.count) }}
                {{ include "sentrio.name" $ }}-sentinel-{{ . }}.{{ include "sentrio.sentinelDomain" $ }}:26379
                {{- end }}
            {{- if .Values.singleHost }}
            - {name: SINGLE_HOST, value: "yes"}
            {{- end }}
