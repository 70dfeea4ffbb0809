{{- if .Values.monitoring.enabled }}
{{- $name := include "mufakat.name" . }}
{{- $labels := merge (include "mufakat.labels" . | fromYaml) (.Values.monitoring.labels | default dict) }}
{{- $metadata := dict "name" $name "namespace" .Release.Namespace "labels" $labels }}
{{- $monitor := .Files.Get "monitoring/pods.yaml" | fromYaml }}
{{- $endpoint := first $monitor.spec.podMetricsEndpoints }}
{{- $_ := set $monitor "metadata" $metadata }}
{{- $_ := set $monitor.spec.selector.matchLabels "app.kubernetes.io/name" $name }}
{{- $_ := unset $monitor.spec "jobLabel" }}
{{- $token := .Values.monitoring.tokenSecret | default (dict "name" (include "mufakat.secretName" .) "key" "READER_TOKEN") }}
{{- $_ := set $endpoint.authorization "credentials" $token }}
{{- $_ := set $endpoint "relabelings" (concat $endpoint.relabelings (list
  (dict "targetLabel" "job" "replacement" "mufakat")
  (dict "targetLabel" "cluster" "replacement" (print .Release.Namespace "/" $name)))) }}
{{- if .Values.tls.enabled }}
{{- $ca := dict "secret" (dict "name" (include "mufakat.certsName" .) "key" (include "mufakat.caKey" .)) }}
{{- /* Prometheus connects to the addresses of the pods, so it checks a name that every certificate has. */}}
{{- $_ := set $endpoint "tlsConfig" (dict "ca" $ca "serverName" "localhost") }}
{{- $_ := set $endpoint "scheme" "https" }}
{{- end }}
{{ toYaml $monitor }}
{{- if .Values.monitoring.rules }}
---
{{ set (.Files.Get "monitoring/alerts.yaml" | fromYaml) "metadata" $metadata | toYaml }}
{{- end }}
{{- end }}
