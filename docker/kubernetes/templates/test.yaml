{{- /* `helm test` uses each service through its Service, with names that begin with `helm-test`. */}}
{{- $hosts := dict }}
{{- range $set := include "mufakat.sets" . | fromJsonArray }}
{{- range splitList "," $set.groups }}
{{- $_ := set $hosts . (printf "%s.%s.svc" $set.name $.Release.Namespace) }}
{{- end }}
{{- end }}
{{- $script := print
  "mufakat lock run --wait 30 --node " $hosts.lock ":8000 helm-test -- true\n"
  "mufakat cache put helm-test works --ttl 60 --node " $hosts.cache ":8000\n"
  "mufakat cache get helm-test --node " $hosts.cache ":8000\n"
  "mufakat queue send helm-test works --node " $hosts.queue ":8000\n"
  "mufakat queue receive helm-test --ack --node " $hosts.queue ":8000\n"
  "mufakat status\n" }}
{{- $pod := include "mufakat.jobPod" (list . "test" (list "sh" "-exc" $script)) | fromYaml }}
{{- $container := first $pod.spec.containers }}
{{- $allowed := dict "name" "MUFAKAT_ALLOWED_HOSTS" "value" (values $hosts | sortAlpha | uniq | join ",") }}
{{- $_ := set $container "env" (append $container.env $allowed) }}
{{- $_ := set $pod.metadata.annotations "helm.sh/hook" "test" }}
{{- $_ := set $pod.metadata "name" (print (include "mufakat.name" .) "-test") }}
{{- $_ := set $pod.metadata "namespace" .Release.Namespace }}
apiVersion: v1
kind: Pod
{{ toYaml $pod }}
