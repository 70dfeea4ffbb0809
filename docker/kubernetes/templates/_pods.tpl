{{/* The pod template of base/nodes.yaml with the names and values of this release. The arguments are the root and a set. */}}
{{- define "mufakat.nodePod" -}}
{{- $root := first . -}}
{{- $set := last . -}}
{{- $values := $root.Values -}}
{{- $name := include "mufakat.name" $root -}}
{{- $pod := ($root.Files.Get "base/nodes.yaml" | fromYaml).spec.template -}}
{{- $node := first $pod.spec.containers -}}

{{- $labels := merge dict $set.selector (include "mufakat.labels" $root | fromYaml) $values.podLabels -}}
{{- $_ := set $pod "metadata" (dict "labels" $labels "annotations" (deepCopy $values.podAnnotations)) -}}
{{- range $field := list "nodeSelector" "tolerations" "affinity" "priorityClassName" -}}
{{- with get $values $field }}{{ $_ := set $pod.spec $field . }}{{ end -}}
{{- end -}}
{{- with $values.image.pullSecrets }}{{ $_ := set $pod.spec "imagePullSecrets" . }}{{ end -}}
{{- range $pod.spec.topologySpreadConstraints -}}
{{- $_ := set .labelSelector "matchLabels" $set.selector -}}
{{- end -}}
{{- $secrets := dict "certs" (include "mufakat.certsName" $root) "tokens" (print $name "-tokens") -}}
{{- range $pod.spec.volumes -}}
{{- $_ := set .secret "secretName" (get $secrets .name) -}}
{{- end -}}

{{- $_ := set $node "image" (print $values.image.repository ":" $values.image.tag) -}}
{{- $_ := set $node "imagePullPolicy" $values.image.pullPolicy -}}
{{- $_ := set $node "resources" $set.resources -}}
{{- range $node.envFrom -}}
{{- with .secretRef }}{{ $_ := set . "name" (include "mufakat.secretName" $root) }}{{ end -}}
{{- with .configMapRef }}{{ $_ := set . "name" (print $name "-settings") }}{{ end -}}
{{- end -}}

{{- $variables := dict "SET" $set.name "PEERS" $set.peers "MUFAKAT_GROUPS" $set.groups -}}
{{- if eq $values.topology "separated" -}}
{{- $site := first ($root.Files.Get "separated/nodes/site.yaml" | fromYaml).spec.template.spec.containers -}}
{{- $_ := set $node "env" (concat $node.env $site.env | uniq) -}}
{{- range include "mufakat.sets" $root | fromJsonArray -}}
{{- $_ := merge $variables (dict (upper .component) .name (print (upper .component) "_PEERS") .peers) -}}
{{- end -}}
{{- end -}}
{{- range $node.env -}}
{{- if hasKey $variables .name }}{{ $_ := set . "value" (get $variables .name) }}{{ end -}}
{{- with (.valueFrom).configMapKeyRef }}{{ $_ := set . "name" (print $name "-settings") }}{{ end -}}
{{- end -}}
{{- toYaml $pod -}}
{{- end }}

{{/*
The pod template of a Job. It has the image, the security settings and the credentials of a node, but not its volume.
The arguments are the root, the label of the Job, and its command.
*/}}
{{- define "mufakat.jobPod" -}}
{{- $root := first . -}}
{{- $set := first (include "mufakat.sets" $root | fromJsonArray) -}}
{{- $pod := include "mufakat.nodePod" (list $root $set) | fromYaml -}}
{{- $node := first $pod.spec.containers -}}
{{- $_ := set $pod.metadata.labels "app.kubernetes.io/component" (index . 1) -}}
{{- $container := pick $node "name" "image" "imagePullPolicy" "securityContext" "envFrom" -}}
{{- $_ := set $container "command" (last .) -}}
{{- $_ := set $container "terminationMessagePolicy" "FallbackToLogsOnError" -}}
{{- $_ := set $container "resources" (dict "requests" (dict "cpu" "50m" "memory" "128Mi")) -}}
{{- $_ := set $container "env" (list
  (dict "name" "MUFAKAT_CLUSTER" "value" (include "mufakat.members" (list $root $set 3)))
  (dict "name" "_MUFAKAT_CALLER" "value" (print "kubectl -n " $root.Release.Namespace))) -}}
{{- $mounts := list -}}
{{- range $node.volumeMounts }}{{ if ne .name "data" }}{{ $mounts = append $mounts . }}{{ end }}{{ end -}}
{{- $_ := set $container "volumeMounts" $mounts -}}
{{- $_ := set $pod.spec "containers" (list $container) -}}
{{- $_ := set $pod.spec "restartPolicy" "Never" -}}
{{- $_ := unset $pod.spec "topologySpreadConstraints" -}}
{{- toYaml $pod -}}
{{- end }}

{{/* Mounts a claim at /backups. The arguments are a pod template, which is changed, the claim, and whether to only read. */}}
{{- define "mufakat.mountBackups" -}}
{{- $spec := (first .).spec -}}
{{- $container := first $spec.containers -}}
{{- $claim := dict "claimName" (index . 1) "readOnly" (last .) -}}
{{- $_ := set $spec "volumes" (append $spec.volumes (dict "name" "backups" "persistentVolumeClaim" $claim)) -}}
{{- $_ := set $container "volumeMounts" (append $container.volumeMounts (dict "name" "backups" "mountPath" "/backups")) -}}
{{- end }}
