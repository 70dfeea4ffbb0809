{{- /* The resources of the folder `base`, once for each set of nodes. */}}
{{- range $set := include "mufakat.sets" . | fromJsonArray }}
{{- $labels := merge dict $set.selector (include "mufakat.labels" $ | fromYaml) }}
{{- $metadata := dict "name" $set.name "namespace" $.Release.Namespace "labels" $labels }}

{{- $nodes := $.Files.Get "base/nodes.yaml" | fromYaml }}
{{- $pod := include "mufakat.nodePod" (list $ $set) | fromYaml }}
{{- if $.Values.asleep }}
{{- $node := omit (first $pod.spec.containers) "startupProbe" "livenessProbe" "readinessProbe" }}
{{- $_ := set $pod.spec "containers" (list (set $node "command" (list "sleep" "infinity"))) }}
{{- end }}
{{- $_ := set $nodes "metadata" $metadata }}
{{- $_ := set $nodes.spec "serviceName" $set.peers }}
{{- $_ := set $nodes.spec "replicas" (int $set.replicas) }}
{{- $_ := set $nodes.spec.selector "matchLabels" $set.selector }}
{{- $_ := set $nodes.spec "template" $pod }}
{{- $claim := first $nodes.spec.volumeClaimTemplates }}
{{- $_ := set $claim.metadata "labels" (dict "app.kubernetes.io/component" $set.component) }}
{{- $_ := set $claim.spec.resources.requests "storage" $set.storage.size }}
{{- with $set.storage.className }}{{ $_ := set $claim.spec "storageClassName" . }}{{ end }}
---
{{ toYaml $nodes }}

{{- $size := $.Files.Get "base/size.yaml" | fromYaml }}
{{- $_ := set $size "metadata" $metadata }}
{{- $_ := set $size.data "replicas" (int $set.replicas | toString) }}
---
{{ toYaml $size }}

{{- $services := splitList "\n---" ($.Files.Get "base/services.yaml") }}
{{- $clients := first $services | fromYaml }}
{{- $_ := set $clients "metadata" (merge (dict "annotations" ($.Values.service.annotations | default dict)) $metadata) }}
{{- $_ := set $clients.spec "type" $.Values.service.type }}
{{- $_ := set $clients.spec "selector" $set.selector }}
---
{{ toYaml $clients }}

{{- $peers := last $services | fromYaml }}
{{- $_ := set $peers "metadata" (merge (dict "name" $set.peers) $metadata) }}
{{- $_ := set $peers.spec "selector" $set.selector }}
---
{{ toYaml $peers }}

{{- $protection := splitList "\n---" ($.Files.Get "base/protection.yaml") }}
{{- $budget := first $protection | fromYaml }}
{{- $_ := set $budget "metadata" $metadata }}
{{- $_ := set $budget.spec.selector "matchLabels" $set.selector }}
---
{{ toYaml $budget }}

{{- if $.Values.networkPolicy.enabled }}
{{- $policy := last $protection | fromYaml }}
{{- $_ := set $policy "metadata" $metadata }}
{{- $_ := set $policy.spec.podSelector "matchLabels" $set.selector }}
{{- range $policy.spec.ingress }}
{{- range .from }}{{ $_ := set .podSelector "matchLabels" $set.selector }}{{ end }}
{{- end }}
---
{{ toYaml $policy }}
{{- end }}
{{- end }}
