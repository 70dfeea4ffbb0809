{{- /*
Refuses values that do not fit the existing pods or volumes. These checks run before the Jobs, and `repair` does not
skip them. They need `lookup`, which finds nothing under `helm template`.
*/}}
{{- $name := include "mufakat.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $sets := include "mufakat.sets" . | fromJsonArray }}
{{- $names := list }}
{{- range $sets }}{{ $names = append $names .name }}{{ end }}

{{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- $isOurs := and (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (contains "_MUFAKAT_CALLER" (toJson .spec)) }}
{{- if and $isOurs (not (has .metadata.name $names)) }}
{{- fail (printf "These values would replace the StatefulSet %s with an empty cluster. `topology` and the name cannot change. Restore a backup into a new release instead." .metadata.name) }}
{{- end }}
{{- end }}

{{- range $set := $sets }}
{{- with lookup "apps/v1" "StatefulSet" $namespace $set.name }}
{{- $claim := (first .spec.volumeClaimTemplates).spec }}
{{- $class := $claim.storageClassName | default "" }}
{{- $isResized := ne (include "mufakat.bytes" $claim.resources.requests.storage) (include "mufakat.bytes" $set.storage.size) }}
{{- if or $isResized (ne $class $set.storage.className) }}
{{- fail (printf "%s has storage.size=%s and storage.className=%q, and Kubernetes cannot change them. Use these values, or first delete the StatefulSet with --cascade=orphan (docs/operate/kubernetes.md)." $set.name $claim.resources.requests.storage $class) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* An installation runs no Job, but it may take over the pods or the volumes of an earlier cluster. */}}
{{- if .Release.IsInstall }}
{{- $other := eq .Values.topology "combined" | ternary (print $name "-lock") $name }}
{{- if lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-0" $other) }}
{{- fail (printf "The claim data-%s-0 belongs to a cluster with the other topology. Change `topology`, or delete that cluster's claims." $other) }}
{{- end }}
{{- range $sets }}
{{- $claim := printf "data-%s-%d" .name (int .replicas) }}
{{- if lookup "v1" "PersistentVolumeClaim" $namespace $claim }}
{{- fail (printf "The claim %s exists, so the cluster may have more than %d members. Set `replicas` to its size. If that pod is no member any more, delete the claim." $claim (int .replicas)) }}
{{- end }}
{{- end }}
{{- end }}
