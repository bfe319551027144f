{{- if not .Values.auth.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (include "sentrio.name" .) }}
{{- $generated := dict "password" (randAlphaNum 40 | b64enc) "cluster-secret" (randAlphaNum 40 | b64enc) }}
{{- /* The volumes outlive the release, and so must their passwords. */}}
{{- $kept := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "sentrio.metadata" (list . "" (dict "annotations" $kept)) | nindent 2 }}
type: Opaque
{{- if not (or $existing (lookup "v1" "Secret" .Release.Namespace "")) }}
# This was rendered without access to the cluster, so the next rendering has other passwords. They
# must not replace these. From then on, set auth.existingSecret to the name of this Secret.
immutable: true
{{- end }}
data:
  {{- $existing.data | default $generated | toYaml | nindent 2 }}
{{- end }}
