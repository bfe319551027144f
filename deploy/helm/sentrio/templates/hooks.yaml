{{- /*
The jobs around an upgrade. Argo CD cannot tell an installation from an upgrade, and runs all of them
at every sync. So they learn what came before from two ConfigMaps, which they read as variables:

- NAME-applied is an ordinary object. Before an upgrade, it still has the former size.
- NAME-completed is the last hook. It has the size at which all jobs last succeeded.
*/}}

{{- /* The metadata of a hook. Takes (list $ NAME EVENTS WEIGHT). */}}
{{- define "sentrio.hook" -}}
{{- $policy := eq (index . 1) "completed" | ternary "before-hook-creation" "before-hook-creation,hook-succeeded" -}}
{{- $annotations := dict "helm.sh/hook" (index . 2) "helm.sh/hook-weight" (last . | toString) "helm.sh/hook-delete-policy" $policy -}}
{{- $_ := set $annotations "helm.sh/hook-output-log-policy" "hook-failed" -}}
{{- include "sentrio.metadata" (list (first .) (printf "-%s" (index . 1)) (dict "annotations" $annotations)) -}}
{{- end }}

{{- /* A job's pod, up to its variables. Takes (list $ COMMAND RESOURCES). */}}
{{- define "sentrio.jobPod" -}}
metadata:
  {{- include "sentrio.podMetadata" (initial .) | nindent 2 }}
spec:
  restartPolicy: Never
  {{- include "sentrio.pod" (initial .) | nindent 2 }}
  containers:
    - name: {{ index . 1 }}
      {{- include "sentrio.container" . | nindent 6 }}
        {{- include "sentrio.layout" (first .) | nindent 8 }}
{{- end }}

{{- /* A variable such as APPLIED_SHARDS, unset without its ConfigMap. Takes (list $ NAME KEY). */}}
{{- define "sentrio.recorded" -}}
- name: {{ rest . | join "_" | upper }}
  valueFrom:
    configMapKeyRef: {name: {{ include "sentrio.name" (first .) }}-{{ index . 1 }}, key: {{ last . }}, optional: true}
{{- end }}
{{- if .Values.modules }}
# The new modules, which the ConfigMap of the running pods does not have yet.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "sentrio.hook" (list . "check" "pre-upgrade" 0) | nindent 2 }}
{{ include "sentrio.moduleFiles" . }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "sentrio.hook" (list . "check" "pre-upgrade" 1) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    {{- include "sentrio.jobPod" (list . "check" .Values.manager.resources) | nindent 4 }}
            {{- include "sentrio.recorded" (list . "applied" "shards") | nindent 12 }}
          {{- $node := include "sentrio.nodeArguments" . | fromYamlArray }}
          {{- $router := include "sentrio.routerArguments" . | fromYamlArray }}
          args: [check{{ range concat $node (list "--") $router }}, {{ toJson . }}{{ end }}]
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "sentrio.hook" (list . "drain" "pre-upgrade,pre-rollback" 2) | nindent 2 }}
spec:
  # A second attempt continues where the first one has stopped.
  backoffLimit: 2
  template:
    {{- include "sentrio.jobPod" (list . "drain" .Values.manager.resources) | nindent 4 }}
            {{- include "sentrio.recorded" (list . "applied" "shards") | nindent 12 }}
            {{- include "sentrio.recorded" (list . "applied" "replicas") | nindent 12 }}
            - {name: RELEASE, value: {{ quote .Release.Name }}}
          args: [drain]
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "sentrio.metadata" (list . "-applied") | nindent 2 }}
data: {shards: {{ quote .Values.shards }}, replicas: {{ quote .Values.replicas }}}
{{- if .Values.rebalance }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "sentrio.hook" (list . "rebalance" "post-upgrade,post-rollback" 0) | nindent 2 }}
spec:
  backoffLimit: 2
  template:
    {{- include "sentrio.jobPod" (list . "rebalance" .Values.manager.resources) | nindent 4 }}
            {{- include "sentrio.recorded" (list . "completed" "shards") | nindent 12 }}
          args: [rebalance]
{{- end }}
{{- if .Values.archive.restoreFrom }}
{{- if eq (trimSuffix "/" .Values.archive.restoreFrom) (trimSuffix "/" .Values.archive.url) }}
{{- fail "archive.url is the same as archive.restoreFrom, but a new cluster cannot continue an old archive. Choose a new archive.url." }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "sentrio.hook" (list . "restore" "post-install,post-upgrade" 1) | nindent 2 }}
spec:
  # A second attempt would have to delete keys, which only an operator may decide.
  backoffLimit: 0
  template:
    {{- /* It holds one shard at a time in memory. */}}
    {{- include "sentrio.jobPod" (list . "restore" .Values.nodes.resources) | nindent 4 }}
            {{- /* `helm uninstall` leaves hooks behind, so the record may be that of a former release. */}}
            {{- $applied := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-applied" (include "sentrio.name" .)) }}
            {{- $completed := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-completed" (include "sentrio.name" .)) }}
            {{- if or (not $completed) (and $applied (ge $completed.metadata.creationTimestamp $applied.metadata.creationTimestamp)) }}
            {{- include "sentrio.recorded" (list . "completed" "shards") | nindent 12 }}
            {{- end }}
          {{- with .Values.archive.existingSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          args:
            - restore
            - {{ quote .Values.archive.restoreFrom }}
            - {{ printf "--to=%s" .Values.archive.restoreTime | quote }}
            {{- include "sentrio.loadModules" . | indent 12 }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- /* A rollback restores nothing, so it must not record a failed restore as completed. */}}
  {{- $events := print "post-install,post-upgrade" (empty .Values.archive.restoreFrom | ternary ",post-rollback" "") }}
  {{- include "sentrio.hook" (list . "completed" $events 2) | nindent 2 }}
data: {shards: {{ quote .Values.shards }}}
