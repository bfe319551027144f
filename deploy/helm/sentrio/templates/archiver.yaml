{{- if .Values.archive.url }}
{{- $labels := include "sentrio.podLabels" (list . "archiver") }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "sentrio.metadata" (list . "-archiver") | nindent 2 }}
spec:
  replicas: 1
  # The new pod continues where the old one has stopped.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  template:
    metadata:
      {{- include "sentrio.podMetadata" (list . "archiver") | nindent 6 }}
    spec:
      {{- include "sentrio.pod" (list . "archiver") | nindent 6 }}
      containers:
        - name: archiver
          args: [archiver]
          {{- with .Values.archive.existingSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          {{- include "sentrio.container" (list . "archiver" .Values.archive.resources) | nindent 10 }}
            - {name: ARCHIVE, value: {{ quote .Values.archive.url }}}
            - {name: SENTRIO_ARCHIVE_RETENTION, value: {{ quote .Values.archive.retention }}}
            - name: NODES
              value: {{ include "sentrio.name" . }}-cluster.{{ .Release.Namespace }}.svc:6379
{{- end }}
