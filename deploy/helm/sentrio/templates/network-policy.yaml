{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "sentrio.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "sentrio.releaseLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The release's own pods. Only they reach the cluster bus.
    - from:
        - podSelector:
            matchLabels:
              {{- include "sentrio.releaseLabels" . | nindent 14 }}
    {{- /* A rule with an empty `from` would admit everyone. */}}
    {{- with .Values.networkPolicy.clients }}
    - from: {{ toJson . }}
      ports: [{port: 6379}, {port: 26379}]
    {{- end }}
    {{- with .Values.networkPolicy.console }}
    - from: {{ toJson . }}
      ports: [{port: 8379}]
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - from: {{ toJson . }}
      ports: [{port: 9121}]
    {{- end }}
    {{- if .Values.outside.enabled }}
    - from:
        {{- range .Values.outside.clientNetworks }}
        - ipBlock: {cidr: {{ quote . }}}
        {{- end }}
      ports: [{port: 6379}]
    {{- end }}
{{- end }}
