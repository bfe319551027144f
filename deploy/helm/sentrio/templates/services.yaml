{{- $name := include "sentrio.name" . }}
# For all clients: the cluster as one server.
apiVersion: v1
kind: Service
metadata:
  {{- include "sentrio.metadata" (list . "" .Values.routers.service) | nindent 2 }}
spec:
  type: {{ .Values.routers.service.type }}
  selector:
    {{- include "sentrio.podLabels" (list . "router") | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: router}
---
# For cluster clients: the addresses of the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "sentrio.metadata" (list . "-cluster") | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{- include "sentrio.podLabels" (list . "node") | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: client}
{{- range list (list "-nodes" "node" 6379 "client") (list "-sentinel" "sentinel" 26379 "sentinel") }}
---
# The pods' host names. They must resolve first, since pods become ready only as a cluster.
apiVersion: v1
kind: Service
metadata:
  {{- include "sentrio.metadata" (list $ (index . 0)) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "sentrio.podLabels" (list $ (index . 1)) | nindent 4 }}
  ports:
    - {name: redis, port: {{ index . 2 }}, targetPort: {{ index . 3 }}}
{{- end }}
{{- if .Values.outside.enabled }}
{{- range $shard := until (int .Values.shards) }}
{{- range $pod := until (add1 $.Values.replicas | int) }}
---
# `Local` keeps the clients' addresses, by which a node tells those outside from those in pods.
apiVersion: v1
kind: Service
metadata:
  {{- include "sentrio.metadata" (list $ (printf "-outside-%d-%d" $shard $pod)) | nindent 2 }}
spec:
  type: NodePort
  externalTrafficPolicy: Local
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-shard-{{ $shard }}-{{ $pod }}
  ports:
    - name: redis
      port: 6379
      targetPort: client
      nodePort: {{ add $.Values.outside.firstPort (mul 10 $shard) $pod }}
{{- end }}
{{- end }}
{{- end }}
