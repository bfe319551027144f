{{- if not .Values.serviceAccount.existingName }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "sentrio.metadata" (list . "" .Values.serviceAccount) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
