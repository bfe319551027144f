{{- if .Values.modules }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "sentrio.metadata" (list . "-modules") | nindent 2 }}
{{ include "sentrio.moduleFiles" . }}
{{- end }}
