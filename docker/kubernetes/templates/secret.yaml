{{- if not .Values.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "mufakat.secretName" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "mufakat.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, so the tokens of their clients do too.
    helm.sh/resource-policy: keep
data: {{- include "mufakat.secretData" . | nindent 2 }}
{{- end }}
