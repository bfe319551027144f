{{/* The prefix of all names. It leaves room for a shard's suffix and a StatefulSet's hash. */}}
{{- define "sentrio.name" -}}
{{- $name := ternary .Release.Name (printf "%s-sentrio" .Release.Name) (contains "sentrio" .Release.Name) -}}
{{- if gt (len $name) 40 -}}
{{- fail (printf "The name %s has more than 40 characters. Choose a shorter release name." $name) -}}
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

{{- define "sentrio.labels" -}}
{{ include "sentrio.releaseLabels" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* The labels of one kind of pod. Takes (list $ COMPONENT), or (list $ "node" SHARD). */}}
{{- define "sentrio.podLabels" -}}
{{ include "sentrio.releaseLabels" (first .) }}
app.kubernetes.io/component: {{ index . 1 }}
{{- if eq (len .) 3 }}
sentrio/shard: {{ last . | quote }}
{{- end }}
{{- end }}

{{/* The metadata of an object. Takes (list $ SUFFIX). */}}
{{- define "sentrio.metadata" -}}
name: {{ include "sentrio.name" (first .) }}{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "sentrio.labels" (first .) | nindent 2 }}
{{- end }}

{{/* The annotations of a server's pod. */}}
{{- define "sentrio.serverAnnotations" -}}
{{- $scrape := dict "prometheus.io/scrape" (not .Values.serviceMonitor.enabled | toString) "prometheus.io/port" "9121" -}}
{{ merge (dict) .Values.podAnnotations $scrape | toYaml }}
{{- end }}

{{/* The annotation that restarts nodes and routers when a module changes. */}}
{{- define "sentrio.moduleAnnotation" -}}
{{- with .Values.modules }}
sentrio/modules: {{ toJson . | sha256sum | trunc 16 | quote }}
{{- end }}
{{- end }}

{{/* The arguments that load the modules. */}}
{{- define "sentrio.loadModules" -}}
{{- range $name, $source := .Values.modules }}
- --loadmodule
- /modules/{{ $name }}.py
{{- end }}
{{- end }}

{{/* What the specs of all pods share. Takes (list $ HAS_CLAIM): whether /data is persistent. */}}
{{- define "sentrio.pod" -}}
{{- $root := first . -}}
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
volumes:
  - {name: tmp, emptyDir: {}}
  {{- if not (last .) }}
  - {name: data, emptyDir: {}}
  {{- end }}
  {{- if $root.Values.tls.enabled }}
  - name: tls
    secret: {secretName: {{ include "sentrio.tlsSecretName" $root | quote }}, defaultMode: 0440}
  {{- end }}
  {{- if $root.Values.modules }}
  - {name: modules, configMap: {name: {{ include "sentrio.name" $root }}-modules}}
  {{- end }}
{{- end }}

{{/* What all containers share. It ends with `env`, so that the caller can add variables. */}}
{{- define "sentrio.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: data, mountPath: /data}
  - {name: tmp, mountPath: /tmp}
  {{- if .Values.tls.enabled }}
  - {name: tls, mountPath: /tls, readOnly: true}
  {{- end }}
  {{- if .Values.modules }}
  - {name: modules, mountPath: /modules, readOnly: true}
  {{- end }}
env:
  - name: POD_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  {{- /* The variables ending in _AUTH are for `kubectl exec ... sentrio cluster`, which prefers SENTRIO_AUTH. */}}
  {{- range list "PASSWORD" "REDISCLI_AUTH" }}
  - name: {{ . }}
    valueFrom:
      secretKeyRef: {name: {{ include "sentrio.secretName" $ | quote }}, key: password}
  {{- end }}
  {{- range $variable, $key := dict "CLUSTER_SECRET" "cluster-secret" "SENTRIO_AUTH" "cluster-secret" "PREVIOUS_CLUSTER_SECRET" "previous-cluster-secret" }}
  - name: {{ $variable }}
    valueFrom:
      secretKeyRef: {name: {{ include "sentrio.secretName" $ | quote }}, key: {{ $key }}, optional: true}
  {{- end }}
  - {name: PROTECTED_CONTROL, value: "yes"}
  {{- if .Values.tls.enabled }}
  - {name: TLS, value: /tls}
  {{- end }}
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
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels:
            {{- . | nindent 12 }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: topology.kubernetes.io/zone
          labelSelector:
            matchLabels:
              {{- . | nindent 14 }}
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

{{/* A mapping of directives as arguments. YAML has made booleans of yes and no, and floats of numbers. */}}
{{- define "sentrio.directives" -}}
{{- $own := "^(bind|port|dir|requirepass|masterauth|protected-control|appendonly|replicaof|metrics-.*|tls-(port|cluster|replication|(ca-)?cert-file|key-file)|sync-(replication|sentinels|sentinel-pass)|cluster(-enabled|-port|-secret|-previous-secret|-allow-replica-migration|-announce-(ip|hostname))?)$" -}}
{{- range $name, $value := . }}
{{- if regexMatch $own $name }}
{{- fail (printf "The chart sets the directive %s itself. Remove it from `config`." $name) }}
{{- end }}
- --{{ $name }}
{{- if kindIs "bool" $value }}
- {{ ternary "yes" "no" $value | quote }}
{{- else if kindIs "float64" $value }}
- {{ int64 $value | quote }}
{{- else }}
- {{ quote $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The pod of the manager or of a job, which runs a command of shards.py. Takes (list $ COMMAND). */}}
{{- define "sentrio.managerPod" -}}
{{- $root := first . -}}
metadata:
  labels:
    {{- include "sentrio.podLabels" . | nindent 4 }}
  annotations: {{ toJson $root.Values.podAnnotations }}
spec:
  restartPolicy: {{ eq (last .) "manager" | ternary "Always" "Never" }}
  {{- include "sentrio.pod" (list $root false) | nindent 2 }}
  containers:
    - name: {{ last . }}
      args: [{{ last . }}]
      resources: {{ toJson $root.Values.manager.resources }}
      {{- include "sentrio.container" $root | nindent 6 }}
        - {name: SHARDS, value: {{ quote $root.Values.shards }}}
        - {name: REPLICAS, value: {{ quote $root.Values.replicas }}}
        - name: POD_HOSTS
          value: {{ include "sentrio.name" $root }}-shard-{shard}-{pod}.{{ include "sentrio.nodeDomain" $root }}
{{- end }}
