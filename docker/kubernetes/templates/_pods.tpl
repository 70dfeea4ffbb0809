{{/* The settings as a JSON list of variables. The allowed hosts are missing, because they extend those of a pod. */}}
{{- define "mufakat.env" -}}
{{- $env := list -}}
{{- range $name, $value := omit (include "mufakat.settings" . | fromYaml) "MUFAKAT_ALLOWED_HOSTS" -}}
{{- $env = append $env (dict "name" $name "value" (replace "$" "$$" $value)) -}}
{{- end -}}
{{- toJson $env -}}
{{- end }}

{{/*
Changes the `securityContext` of a pod or container. The arguments are that object and the new fields.
An empty string removes a field. Null does too, but `--reuse-values` of Helm 3 forgets it.
*/}}
{{- define "mufakat.secure" -}}
{{- $context := (first .).securityContext -}}
{{- range $field, $value := last . -}}
{{- $_ := set $context $field $value -}}
{{- if has $value (list "" nil) }}{{ $_ := unset $context $field }}{{ end -}}
{{- end -}}
{{- end }}

{{/* The pod template of base/nodes.yaml with the names and values of this release. The arguments are the root and a set. */}}
{{- define "mufakat.nodePod" -}}
{{- $root := first . -}}
{{- $set := last . -}}
{{- $values := $root.Values -}}
{{- $name := include "mufakat.name" $root -}}
{{- $pod := ($root.Files.Get "base/nodes.yaml" | fromYaml).spec.template -}}
{{- $node := first $pod.spec.containers -}}

{{- $labels := merge dict $set.selector (include "mufakat.labels" $root | fromYaml) ($values.podLabels | default dict) -}}
{{- $_ := set $pod "metadata" (dict "labels" $labels "annotations" (deepCopy ($values.podAnnotations | default dict))) -}}
{{- range $field := list "nodeSelector" "tolerations" "affinity" "priorityClassName" -}}
{{- with get $values $field }}{{ $_ := set $pod.spec $field (deepCopy .) }}{{ end -}}
{{- end -}}
{{- /* The scheduler also applies a running pod's anti-affinity to new pods, and Jobs share most labels with the nodes. */ -}}
{{- range (($pod.spec.affinity).podAntiAffinity).requiredDuringSchedulingIgnoredDuringExecution -}}
{{- if kindIs "map" .labelSelector -}}
{{- $noJob := dict "key" "mufakat/job" "operator" "DoesNotExist" -}}
{{- $_ := set .labelSelector "matchExpressions" (append (.labelSelector.matchExpressions | default list) $noJob) -}}
{{- end -}}
{{- end -}}
{{- include "mufakat.secure" (list $pod.spec $values.podSecurityContext) -}}
{{- include "mufakat.secure" (list $node $values.securityContext) -}}
{{- with $values.image.pullSecrets }}{{ $_ := set $pod.spec "imagePullSecrets" . }}{{ end -}}
{{- range $pod.spec.topologySpreadConstraints -}}
{{- $_ := set .labelSelector "matchLabels" $set.selector -}}
{{- end -}}
{{- $secrets := dict "certs" (include "mufakat.certsName" $root) "tokens" (print $name "-tokens") -}}
{{- range $pod.spec.volumes -}}
{{- $_ := set .secret "secretName" (get $secrets .name) -}}
{{- end -}}

{{- $_ := set $node "image" (print $values.image.repository ":" (include "mufakat.text" $values.image.tag)) -}}
{{- $_ := set $node "imagePullPolicy" $values.image.pullPolicy -}}
{{- $_ := set $node "resources" $set.resources -}}
{{- $_ := set $node "envFrom" (list (dict "secretRef" (dict "name" (include "mufakat.secretName" $root)))) -}}

{{- $variables := dict "SET" $set.name "PEERS" $set.peers "MUFAKAT_GROUPS" $set.groups -}}
{{- if eq $values.topology "separated" -}}
{{- $site := first ($root.Files.Get "separated/nodes/site.yaml" | fromYaml).spec.template.spec.containers -}}
{{- $_ := set $node "env" (concat $node.env $site.env | uniq) -}}
{{- range include "mufakat.sets" $root | fromJsonArray -}}
{{- $_ := merge $variables (dict (upper .component) .name (print (upper .component) "_PEERS") .peers) -}}
{{- end -}}
{{- end -}}

{{- /* The settings are part of the pod, not of a ConfigMap. So an old pod keeps its settings if a rollout is stuck. */ -}}
{{- $env := list -}}
{{- $hosts := (include "mufakat.settings" $root | fromYaml).MUFAKAT_ALLOWED_HOSTS -}}
{{- range $node.env -}}
{{- if hasKey $variables .name }}{{ $_ := set . "value" (get $variables .name) }}{{ end -}}
{{- if eq .name "_MUFAKAT_NODE_COUNT" }}{{ $_ := set .valueFrom.configMapKeyRef "name" $set.name }}{{ end -}}
{{- if and $hosts (eq .name "MUFAKAT_ALLOWED_HOSTS") }}{{ $_ := set . "value" (print .value "," $hosts) }}{{ end -}}
{{- if ne .name "MORE_ALLOWED_HOSTS" }}{{ $env = append $env . }}{{ end -}}
{{- end -}}
{{- $_ := set $node "env" (concat $env (include "mufakat.env" $root | fromJsonArray)) -}}
{{- toYaml $pod -}}
{{- end }}

{{/*
The pod template of a Job. It has the image, the settings and the credentials of a node, but not its volume.
The arguments are the root, the label of the Job, and its command.
*/}}
{{- define "mufakat.jobPod" -}}
{{- $root := first . -}}
{{- $set := first (include "mufakat.sets" $root | fromJsonArray) -}}
{{- $pod := include "mufakat.nodePod" (list $root $set) | fromYaml -}}
{{- $node := first $pod.spec.containers -}}
{{- $_ := set $pod.metadata.labels "app.kubernetes.io/component" (index . 1) -}}
{{- $_ := set $pod.metadata.labels "mufakat/job" "true" -}}
{{- $container := pick $node "name" "image" "imagePullPolicy" "securityContext" "envFrom" "volumeMounts" -}}
{{- $_ := set $container "command" (last .) -}}
{{- $_ := set $container "terminationMessagePolicy" "FallbackToLogsOnError" -}}
{{- $resources := deepCopy ($root.Values.jobResources | default dict) -}}
{{- /* A default must not put a request above its limit. */ -}}
{{- $limit := toString (($resources.limits).cpu | default 1) -}}
{{- $isLow := lt (float64 (trimSuffix "m" $limit)) (ternary 50.0 0.05 (hasSuffix "m" $limit)) -}}
{{- $_ := merge $resources (dict "requests" (dict "cpu" (ternary $limit "50m" $isLow))) -}}
{{- if not (or $resources.requests.memory ($resources.limits).memory) -}}
{{- $_ := merge $resources (dict "requests" (dict "memory" "128Mi") "limits" (dict "memory" "1Gi")) -}}
{{- end -}}
{{- $_ := set $container "resources" $resources -}}
{{- $_ := set $container "env" (concat (include "mufakat.env" $root | fromJsonArray) (list
  (dict "name" "MUFAKAT_CLUSTER" "value" (include "mufakat.members" (list $root $set 3)))
  (dict "name" "_MUFAKAT_CALLER" "value" (print "kubectl -n " $root.Release.Namespace)))) -}}
{{- /* This is the working directory. In the image, only the default user can read it. */ -}}
{{- $_ := set $pod.spec "volumes" (append $pod.spec.volumes (dict "name" "data" "emptyDir" dict)) -}}
{{- $_ := set $pod.spec "containers" (list $container) -}}
{{- $_ := set $pod.spec "restartPolicy" "Never" -}}
{{- $_ := unset $pod.spec "topologySpreadConstraints" -}}
{{- with $pod.spec.affinity }}{{ $_ := unset . "podAntiAffinity" }}{{ end -}}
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
