{{- /*
The Secret is a hook, because `helm rollback` resets all other resources and so would bring revoked tokens back. Helm
deletes a hook before it creates it, so the hook is left out if the Secret exists.

In a release of the chart 0.4.0, the Secret may be an ordinary resource. The upgrade would delete it unless it has the
policy `keep`. `kubectl replace` can remove that annotation. The hook then creates the Secret again, with the same data.
*/}}
{{- if not .Values.existingSecret }}
{{- $found := lookup "v1" "Secret" .Release.Namespace (include "mufakat.secretName" .) }}
{{- $isKept := eq (dig "metadata" "annotations" "helm.sh/resource-policy" "" $found) "keep" }}
{{- if or (not $found.data) (and .Release.IsUpgrade (not $isKept)) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "mufakat.secretName" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "mufakat.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    # The volumes outlive the release, so the tokens of their clients do too.
    helm.sh/resource-policy: keep
data: {{- include "mufakat.secretData" . | nindent 2 }}
{{- end }}
{{- end }}
