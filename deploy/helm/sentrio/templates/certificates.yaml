{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $name := include "sentrio.name" . }}
{{- if not .Values.tls.issuerRef }}
# An authority for this release alone, since servers trust every certificate that it has signed.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "sentrio.metadata" (list . "-root") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "sentrio.metadata" (list . "-authority") | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $name }}-authority
  secretName: {{ $name }}-authority
  duration: 87600h
  # With the same key, certificates stay valid when the authority's own is renewed.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-root}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "sentrio.metadata" (list . "") | nindent 2 }}
spec:
  ca: {secretName: {{ $name }}-authority}
{{- end }}
---
# All servers share this certificate, and load it again when cert-manager renews it.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "sentrio.metadata" (list . "") | nindent 2 }}
spec:
  secretName: {{ include "sentrio.tlsSecretName" . }}
  commonName: {{ $name }}
  dnsNames:
    - localhost
    {{- range list $name (printf "%s-cluster" $name) (printf "%s-console" $name) }}
    - {{ . }}
    - {{ . }}.{{ $.Release.Namespace }}
    - {{ . }}.{{ $.Release.Namespace }}.svc
    {{- end }}
    - "*.{{ include "sentrio.nodeDomain" . }}"
    - "*.{{ include "sentrio.sentinelDomain" . }}"
    {{- range .Values.tls.dnsNames }}
    - {{ quote . }}
    {{- end }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {{ .Values.tls.issuerRef | default (dict "name" $name) | toJson }}
{{- end }}
