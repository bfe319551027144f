{{- if not .Values.auth.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (include "sentrio.name" .) }}
{{- $generated := dict "password" (randAlphaNum 40 | b64enc) "cluster-secret" (randAlphaNum 40 | b64enc) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "sentrio.metadata" (list . "") | nindent 2 }}
type: Opaque
data:
  {{- $existing.data | default $generated | toYaml | nindent 2 }}
{{- end }}
