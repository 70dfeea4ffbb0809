{{- /*
These Jobs run before an upgrade or a rollback changes anything. They fail if a setting is invalid or a member is not
ready, and they add or remove the members that `replicas` needs. A rollback is a repair, so it ignores unready members.
They connect with the new settings. So they also refuse a switch of TLS that skips `tls.optional`.
*/}}
{{- $sets := include "mufakat.sets" . | fromJsonArray }}
{{- range $event := list "upgrade" "rollback" }}
{{- $command := list "mufakat" "member" "set" }}
{{- if or $.Values.repair (eq $event "rollback") }}{{ $command = append $command "--force" }}{{ end }}
{{- range $sets }}{{ $command = append $command (include "mufakat.members" (list $ . .replicas)) }}{{ end }}
{{- $pod := include "mufakat.jobPod" (list $ "members" $command) | fromYaml }}

{{- if eq $event "upgrade" }}
{{- $check := deepCopy (first $pod.spec.containers) }}
{{- $hosts := (include "mufakat.settings" $ | fromYaml).MUFAKAT_ALLOWED_HOSTS | default "" }}
{{- $_ := set $check "name" "settings" }}
{{- $_ := set $check "command" (list "mufakat" "serve" "--check" "--node-id" (print (first $sets).name "-0")) }}
{{- $_ := set $check "env" (append $check.env (dict "name" "MUFAKAT_ALLOWED_HOSTS" "value" $hosts)) }}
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
