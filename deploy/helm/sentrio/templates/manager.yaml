{{- /*
The manager looks after the cluster's members, and the hooks move slots: see deploy/container/shards.py.
None of them has access to the Kubernetes API, and clients do not depend on them.
*/}}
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
    {{- include "sentrio.managerPod" (list . "manager") | nindent 4 }}
{{- $hooks := dict "drain" "pre-upgrade,pre-rollback" }}
{{- if .Values.rebalance }}
{{- $_ := set $hooks "rebalance" "post-upgrade,post-rollback" }}
{{- end }}
{{- range $command, $events := $hooks }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "sentrio.metadata" (list $ (printf "-%s" $command)) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # A second attempt continues where the first one has stopped.
  backoffLimit: 2
  template:
    {{- include "sentrio.managerPod" (list $ $command) | nindent 4 }}
{{- end }}
