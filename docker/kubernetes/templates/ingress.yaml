{{- with .Values.ingress }}
{{- if .enabled }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "mufakat.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "mufakat.labels" $ | nindent 4 }}
  annotations: {{- toYaml .annotations | nindent 4 }}
spec:
  {{- with .className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- if .tlsSecretName }}
  tls:
    - hosts: [{{ quote .host }}]
      secretName: {{ quote .tlsSecretName }}
  {{- end }}
  rules:
    - host: {{ quote .host }}
      http:
        paths:
          {{- /* The queue nodes get all other paths, because SQS uses `/`. */}}
          {{- range include "mufakat.sets" $ | fromJsonArray }}
          - path: /{{ if has .component (list "lock" "cache") }}{{ .component }}{{ end }}
            pathType: Prefix
            backend:
              service:
                name: {{ .name }}
                port:
                  name: http
          {{- end }}
{{- end }}
{{- end }}
