{{- with .Values.modules }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "sentrio.metadata" (list $ "-modules") | nindent 2 }}
data:
  {{- range $name, $source := . }}
  {{ $name }}.py: {{ toJson $source }}
  {{- end }}
{{- end }}
