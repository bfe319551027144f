{{/* The prefix of all names. It leaves room for a shard's suffix and a StatefulSet's hash. */}}
{{- define "sentrio.name" -}}
{{- $name := ternary .Release.Name (printf "%s-sentrio" .Release.Name) (contains "sentrio" .Release.Name) -}}
{{- if gt (len $name) 40 -}}
{{- fail (printf "The name %s has more than 40 characters. Choose a shorter release name." $name) -}}
{{- end -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" $name) -}}
{{- fail (printf "%s cannot be the name of a Service. Choose a release name that begins with a letter and has no dot." $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* The domains of the pods' host names, which resolve in all namespaces. */}}
{{- define "sentrio.nodeDomain" -}}
{{ include "sentrio.name" . }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "sentrio.sentinelDomain" -}}
{{ include "sentrio.name" . }}-sentinel.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "sentrio.secretName" -}}
{{ .Values.auth.existingSecret | default (include "sentrio.name" .) }}
{{- end }}

{{- define "sentrio.tlsSecretName" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "sentrio.name" .)) }}
{{- end }}

{{/* The labels of all pods. They have no version, so a new chart alone restarts nothing. */}}
{{- define "sentrio.releaseLabels" -}}
app.kubernetes.io/name: sentrio
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels of one kind of pod. Takes (list $ COMPONENT), or (list $ "node" SHARD). */}}
{{- define "sentrio.podLabels" -}}
{{ include "sentrio.releaseLabels" (first .) }}
app.kubernetes.io/component: {{ index . 1 }}
{{- if eq (len .) 3 }}
sentrio/shard: {{ last . | quote }}
{{- end }}
{{- end }}

{{/*
The metadata of an object. Takes (list $ SUFFIX), or (list $ SUFFIX EXTRA), where EXTRA is a mapping
with further `labels` or `annotations`.
*/}}
{{- define "sentrio.metadata" -}}
{{- $root := first . -}}
{{- $labels := include "sentrio.releaseLabels" $root | fromYaml -}}
{{- $_ := set $labels "app.kubernetes.io/managed-by" $root.Release.Service -}}
{{- /* Flux appends +REVISION to the version, and a label cannot have a plus sign. */ -}}
{{- $_ := set $labels "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_") -}}
{{- $extra := eq (len .) 3 | ternary (last .) dict -}}
name: {{ include "sentrio.name" $root }}{{ index . 1 }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- merge $labels ($extra.labels | default dict) $root.Values.commonLabels | toYaml | nindent 2 }}
{{- with merge (dict) ($extra.annotations | default dict) $root.Values.commonAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The metadata of a pod. Takes the same as sentrio.podLabels. */}}
{{- define "sentrio.podMetadata" -}}
{{- $values := (first .).Values -}}
{{- $own := dict -}}
{{- if has (index . 1) (list "node" "sentinel" "router") -}}
{{- $own = dict "prometheus.io/scrape" (not $values.serviceMonitor.enabled | toString) "prometheus.io/port" "9121" -}}
{{- end -}}
{{- if and $values.modules (has (index . 1) (list "node" "router")) -}}
{{- /* This restarts the pod when a module changes. */ -}}
{{- $_ := set $own "sentrio/modules" (toJson $values.modules | sha256sum | trunc 16) -}}
{{- end -}}
labels:
  {{- merge (include "sentrio.podLabels" . | fromYaml) $values.podLabels $values.commonLabels | toYaml | nindent 2 }}
annotations: {{ merge (dict) $values.podAnnotations $own | toJson }}
{{- end }}

{{/*
Not empty for the jobs that run before the release's objects are created or updated. They must start
without those objects, since Argo CD also runs them before the first installation. Takes COMPONENT.
*/}}
{{- define "sentrio.runsFirst" -}}
{{- if has . (list "check" "drain") }}true{{ end -}}
{{- end }}

{{/* The sources of a pod's read-only volumes, each mounted at /NAME. Takes (list $ COMPONENT). */}}
{{- define "sentrio.sources" -}}
{{- $root := first . -}}
{{- $component := index . 1 -}}
{{- $isOptional := include "sentrio.runsFirst" $component | empty | not -}}
{{- if $root.Values.tls.enabled }}
tls:
  secret: {secretName: {{ include "sentrio.tlsSecretName" $root | quote }}, defaultMode: 0440, optional: {{ $isOptional }}}
{{- end }}
{{- if and $root.Values.auth.usersSecret (has $component (list "node" "check")) }}
users:
  secret: {secretName: {{ quote $root.Values.auth.usersSecret }}, defaultMode: 0440, optional: {{ $isOptional }}}
{{- end }}
{{- if and $root.Values.modules (has $component (list "node" "router" "check" "restore")) }}
modules:
  configMap: {name: {{ include "sentrio.name" $root }}-{{ eq $component "check" | ternary "check" "modules" }}}
{{- end }}
{{- end }}

{{/* The modules, as the data of a ConfigMap. */}}
{{- define "sentrio.moduleFiles" -}}
data:
  {{- range $name, $source := .Values.modules }}
  {{ $name }}.py: {{ toJson $source }}
  {{- end }}
{{- end }}

{{/* What the specs of all pods share. Takes the same as sentrio.podLabels. */}}
{{- define "sentrio.pod" -}}
{{- $root := first . -}}
{{- $hasClaim := has (index . 1) (list "node" "sentinel") -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with $root.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $root.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- if $root.Values.serviceAccount.existingName }}
serviceAccountName: {{ quote $root.Values.serviceAccount.existingName }}
{{- else if not (include "sentrio.runsFirst" (index . 1)) }}
serviceAccountName: {{ include "sentrio.name" $root }}
{{- end }}
{{- $affinity := deepCopy $root.Values.affinity }}
{{- if and $hasClaim (not $root.Values.singleHost) }}
{{- $rules := $affinity.podAntiAffinity | default dict }}
{{- range $kind, $terms := include "sentrio.antiAffinity" (include "sentrio.podLabels" .) | fromYaml }}
{{- $_ := set $rules $kind (concat $terms (get $rules $kind | default list)) }}
{{- end }}
{{- $_ := set $affinity "podAntiAffinity" $rules }}
{{- end }}
{{- with $affinity }}
affinity: {{ toJson . }}
{{- end }}
volumes:
  - {name: tmp, emptyDir: {}}
  {{- if not $hasClaim }}
  - {name: data, emptyDir: {}}
  {{- end }}
  {{- range $name, $source := include "sentrio.sources" . | fromYaml }}
  - {{ set $source "name" $name | toJson }}
  {{- end }}
{{- end }}

{{/*
What all containers share. Takes (list $ COMPONENT RESOURCES). It ends with `env`, so that the caller
can add variables.
*/}}
{{- define "sentrio.container" -}}
{{- $root := first . -}}
{{- $resources := deepCopy (last .) -}}
{{- if $root.Values.singleHost -}}
{{- $_ := set $resources "requests" (dict "cpu" "50m" "memory" "64Mi") -}}
{{- end -}}
{{- $request := dig "requests" "memory" 0 $resources -}}
{{- $limit := dig "limits" "memory" $request $resources -}}
{{- if gt (include "sentrio.bytes" $request | int64) (include "sentrio.bytes" $limit | int64) -}}
{{- fail (printf "The %s pods request more memory (%v) than their limit (%v). Lower resources.requests.memory too." (index . 1) $request $limit) -}}
{{- end -}}
resources: {{ toJson $resources }}
image: "{{ $root.Values.image.repository }}:{{ $root.Values.image.tag | default $root.Chart.AppVersion }}"
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: data, mountPath: /data}
  - {name: tmp, mountPath: /tmp}
  {{- range $name, $_ := include "sentrio.sources" . | fromYaml }}
  - {name: {{ $name }}, mountPath: /{{ $name }}, readOnly: true}
  {{- end }}
env:
  - name: POD_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  {{- /* REDISCLI_AUTH and SENTRIO_SECRET are for `kubectl exec`. `sentrio cluster` prefers the latter. */}}
  {{- $isOptional := include "sentrio.runsFirst" (index . 1) | empty | not }}
  {{- range list "PASSWORD" "REDISCLI_AUTH" }}
  - name: {{ . }}
    valueFrom:
      secretKeyRef: {name: {{ include "sentrio.secretName" $root | quote }}, key: password, optional: {{ $isOptional }}}
  {{- end }}
  {{- range $variable, $key := dict "CLUSTER_SECRET" "cluster-secret" "SENTRIO_SECRET" "cluster-secret" "PREVIOUS_CLUSTER_SECRET" "previous-cluster-secret" }}
  - name: {{ $variable }}
    valueFrom:
      secretKeyRef: {name: {{ include "sentrio.secretName" $root | quote }}, key: {{ $key }}, optional: true}
  {{- end }}
  - {name: PROTECTED_CONTROL, value: "yes"}
  {{- $url := "redis://%s:6379" }}
  {{- if $root.Values.tls.enabled }}
  {{- /* No certificate names the nodes' headless Service, and a user's own may name neither. */}}
  {{- $url = "rediss://%s:6379?ssl_check_hostname=false&ssl_ca_certs=$(TLS)/ca.crt&ssl_certfile=$(TLS)/tls.crt&ssl_keyfile=$(TLS)/tls.key" }}
  - {name: TLS, value: /tls}
  {{- end }}
  {{- /* The tools fall back on the nodes, ready or not, when no router answers. */}}
  - name: SENTRIO_URL
    value: >-
      {{ printf $url (printf "%s.%s.svc" (include "sentrio.name" $root) $root.Release.Namespace) }}
      {{ printf $url (include "sentrio.nodeDomain" $root) }}
{{- end }}

{{/* /healthz also answers while a server loads its data, so a long start is never killed. */}}
{{- define "sentrio.probes" -}}
startupProbe:
  httpGet: {path: /healthz, port: metrics}
  periodSeconds: 2
  failureThreshold: 30
livenessProbe:
  httpGet: {path: /healthz, port: metrics}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: metrics}
  periodSeconds: 3
  timeoutSeconds: 2
  failureThreshold: 2
{{- end }}

{{/* Keeps the pods with these labels on different Kubernetes nodes, and if possible zones. */}}
{{- define "sentrio.antiAffinity" -}}
requiredDuringSchedulingIgnoredDuringExecution:
  - topologyKey: kubernetes.io/hostname
    labelSelector: {matchLabels: {{ fromYaml . | toJson }}}
preferredDuringSchedulingIgnoredDuringExecution:
  - weight: 100
    podAffinityTerm:
      topologyKey: topology.kubernetes.io/zone
      labelSelector: {matchLabels: {{ fromYaml . | toJson }}}
{{- end }}

{{/* Lets one of the pods with these labels be evicted at a time. Takes (list $ SUFFIX LABELS). */}}
{{- define "sentrio.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "sentrio.metadata" (initial .) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- last . | nindent 6 }}
{{- end }}

{{/* The claim for /data. Takes the values `storage`. */}}
{{- define "sentrio.claims" -}}
volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .className }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: {storage: {{ quote .size }}}
{{- end }}

{{/* The variables with which shards.py finds the pods. */}}
{{- define "sentrio.layout" -}}
- {name: SHARDS, value: {{ quote .Values.shards }}}
- {name: REPLICAS, value: {{ quote .Values.replicas }}}
- name: POD_HOSTS
  value: {{ include "sentrio.name" . }}-shard-{shard}-{pod}.{{ include "sentrio.nodeDomain" . }}
{{- end }}
