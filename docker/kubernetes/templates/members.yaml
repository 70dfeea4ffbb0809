{{- /*
These Jobs run before an upgrade or a rollback changes anything. They fail if a setting is invalid or a member is not
ready, and they add or remove the members that `replicas` needs. A rollback is a repair, so it ignores unready members.
The main container reads the ConfigMap, which still has the settings of the running nodes.
*/}}
{{- $sets := include "mufakat.sets" . | fromJsonArray }}
{{- range $event := list "upgrade" "rollback" }}
{{- $command := list "mufakat" "member" "set" }}
{{- if or $.Values.repair (eq $event "rollback") }}{{ $command = append $command "--force" }}{{ end }}
{{- range $sets }}{{ $command = append $command (include "mufakat.members" (list $ . .replicas)) }}{{ end }}
{{- $pod := include "mufakat.jobPod" (list $ "members" $command) | fromYaml }}

{{- if eq $event "upgrade" }}
{{- $check := deepCopy (first $pod.spec.containers) }}
{{- $variables := append $check.env (dict "name" "MUFAKAT_NODE_ID" "value" (print (first $sets).name "-0")) }}
{{- range $variable, $value := include "mufakat.settings" $ | fromYaml }}
{{- $variables = append $variables (dict "name" $variable "value" $value) }}
{{- end }}
{{- $_ := set $check "name" "settings" }}
{{- $_ := set $check "command" (list "mufakat" "serve" "--check") }}
{{- $_ := set $check "env" $variables }}
{{- $_ := set $check "envFrom" (list (dict "secretRef" (dict "name" (include "mufakat.secretName" $)))) }}
{{- $_ := set $pod.spec "initContainers" (list $check) }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "mufakat.name" $ }}-before-{{ $event }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "mufakat.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: pre-{{ $event }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # A pod that starts late, for example after its image was pushed, must not change the members any more.
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 86400
  template: {{- toYaml $pod | nindent 4 }}
{{- end }}
