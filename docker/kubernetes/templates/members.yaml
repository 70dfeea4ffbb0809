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
{{- /* The pods listen on all addresses, which a node without tokens refuses. */}}
{{- $_ := set $check "env" (concat $check.env (list
  (dict "name" "MUFAKAT_ALLOWED_HOSTS" "value" $hosts)
  (dict "name" "MUFAKAT_LISTEN_HOST" "value" "0.0.0.0"))) }}
{{- $_ := set $pod.spec "initContainers" (list $check) }}

{{- /*
Argo CD renders each sync as an installation, and runs this Job even before the first one. The Secret and the certificate
may not exist then. Only the Services tell a new cluster from one whose nodes are all down. The script looks for those of
both topologies, and it trusts a missing name only if DNS works.
*/}}
{{- if $.Release.IsInstall }}
{{- $script := printf `has() { getent hosts "$1.svc" > /dev/null; }
if ! has kubernetes.default || has %[1]s.%[2]s || has %[1]s-lock.%[2]s; then exec "$@"; fi
echo "Nothing was checked, because the cluster does not exist yet."` (include "mufakat.name" $) $.Release.Namespace }}
{{- range append $pod.spec.containers $check }}
{{- $_ := set . "command" (concat (list "sh" "-c" $script "sh") .command) }}
{{- $_ := set (first .envFrom).secretRef "optional" true }}
{{- end }}
{{- end }}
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
