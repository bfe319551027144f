{{- if .Values.serviceMonitor.enabled }}
# Nodes, sentinels and routers, ready or not.
apiVersion: v1
kind: Service
metadata:
  {{- include "sentrio.metadata" (list . "-metrics") | nindent 2 }}
    app.kubernetes.io/component: metrics
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "sentrio.releaseLabels" . | nindent 4 }}
  ports:
    - {name: metrics, port: 9121, targetPort: metrics}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "sentrio.metadata" (list . "") | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "sentrio.podLabels" (list . "metrics") | nindent 6 }}
  podTargetLabels: [app.kubernetes.io/component, sentrio/shard]
  endpoints:
    - {port: metrics, path: /metrics, interval: {{ .Values.serviceMonitor.interval }}}
{{- end }}
