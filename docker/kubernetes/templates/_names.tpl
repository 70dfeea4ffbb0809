{{/* The prefix of all names. For a release named `mufakat`, the names and selectors equal those of kustomize. */}}
{{- define "mufakat.name" -}}
{{- $release := .Release.Name -}}
{{- $name := .Values.fullnameOverride | default (contains "mufakat" $release | ternary $release (print $release "-mufakat")) -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,34}[a-z0-9])?$" $name) -}}
{{- fail (printf "The name %q must have at most 36 letters, digits and hyphens, and begin with a letter. Set fullnameOverride." $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "mufakat.secretName" -}}
{{- .Values.existingSecret | default (print (include "mufakat.name" .) "-secrets") -}}
{{- end }}

{{- define "mufakat.certsName" -}}
{{- .Values.tls.secretName | default (print (include "mufakat.name" .) "-certs") -}}
{{- end }}

{{/* The key of the CA certificate in that Secret. */}}
{{- define "mufakat.caKey" -}}
{{- if .Values.tls.certManager.issuerRef }}ca.crt{{ else }}ca.pem{{ end -}}
{{- end }}

{{- define "mufakat.labels" -}}
app.kubernetes.io/name: {{ include "mufakat.name" . }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The StatefulSets as a JSON list. Each item has its names, its selector and its values. */}}
{{- define "mufakat.sets" -}}
{{- $name := include "mufakat.name" . -}}
{{- $isCombined := eq .Values.topology "combined" -}}
{{- if and $isCombined (or .Values.lock .Values.queue .Values.cache) -}}
{{- fail "The values lock, queue and cache need topology=separated." -}}
{{- end -}}
{{- $memory := dict "all" "6Gi" "lock" "2Gi" "queue" "4Gi" "cache" "2Gi" -}}
{{- $sets := list -}}
{{- range $component := $isCombined | ternary (list "all") (list "lock" "queue" "cache") -}}
{{- $suffix := $isCombined | ternary "" (print "-" $component) -}}
{{- $set := dict
  "name" (print $name $suffix)
  "peers" (print $name "-peers" $suffix)
  "component" $component
  "groups" ($isCombined | ternary "lock,queue,cache" $component)
  "selector" (dict "app.kubernetes.io/name" $name "app.kubernetes.io/component" $component)
  "resources" (dict "limits" (dict "memory" (get $memory $component))) -}}
{{- $shared := deepCopy (pick $.Values "replicas" "storage" "resources") -}}
{{- $sets = append $sets (mergeOverwrite $set $shared (get $.Values $component | default dict)) -}}
{{- end -}}
{{- toJson $sets -}}
{{- end }}

{{/* The first pods of a set as ID=HOST:PORT,... The arguments are the root, the set and their number. */}}
{{- define "mufakat.members" -}}
{{- $namespace := (first .).Release.Namespace -}}
{{- $set := index . 1 -}}
{{- range $number := until (int (last .)) -}}
{{- if $number }},{{ end }}{{ $set.name }}-{{ $number }}={{ $set.name }}-{{ $number }}.{{ $set.peers }}.{{ $namespace }}.svc:8000
{{- end -}}
{{- end }}

{{/* A value as text. `toString` would write a large number with an exponent. */}}
{{- define "mufakat.text" -}}
{{- kindIs "string" . | ternary . (toJson .) -}}
{{- end }}

{{/* A quantity in bytes. Kubernetes rewrites quantities: 1.5Gi becomes 1536Mi, and 1.1Gi becomes 1181116006400m. */}}
{{- define "mufakat.bytes" -}}
{{- $factors := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{- $unit := regexFind "[a-zA-Z]*$" . -}}
{{- mulf (trimSuffix $unit .) (get $factors $unit) | ceil | int64 -}}
{{- end }}

{{/* The node settings, as a YAML mapping. */}}
{{- define "mufakat.settings" -}}
{{- $isRestored := or .Values.restore.claim .Values.restore.manual | not | not -}}
{{- $settings := dict "MUFAKAT_BOOTSTRAP" ($isRestored | ternary "backup" "all") "MUFAKAT_REPLACE_EMPTY" "true" -}}
{{- if .Values.tls.enabled -}}
{{- $isIssued := not (empty .Values.tls.certManager.issuerRef) -}}
{{- range list "MUFAKAT_TLS" "MUFAKAT_PEER_TLS" -}}
{{- $_ := set $settings (print . "_CERT") ($isIssued | ternary "/certs/tls.crt" "/certs/{node}.pem") -}}
{{- $_ := set $settings (print . "_KEY") ($isIssued | ternary "/certs/tls.key" "/certs/{node}.key") -}}
{{- $_ := set $settings (print . "_CA") (print "/certs/" (include "mufakat.caKey" $)) -}}
{{- end -}}
{{- $_ := set $settings "MUFAKAT_TLS_OPTIONAL" (toString .Values.tls.optional) -}}
{{- end -}}
{{- if .Values.backup.enabled -}}
{{- $_ := set $settings "MUFAKAT_BACKUP_AGE_HOURS_MAX" (toJson .Values.backup.ageHoursMax) -}}
{{- end -}}
{{- range $variable, $value := .Values.settings -}}
{{- $_ := set $settings $variable (include "mufakat.text" $value) -}}
{{- end -}}
{{- if .Values.ingress.enabled -}}
{{- $hosts := list (get $settings "MUFAKAT_ALLOWED_HOSTS") (required "Set ingress.host." .Values.ingress.host) -}}
{{- $_ := set $settings "MUFAKAT_ALLOWED_HOSTS" (compact $hosts | join ",") -}}
{{- end -}}
{{- toYaml $settings -}}
{{- end }}

{{/* The content of the cluster's Secret in base64, as a YAML mapping. It is generated at most once. */}}
{{- define "mufakat.secretData" -}}
{{- if not (hasKey . "secretData") -}}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (include "mufakat.secretName" .)).data | default dict -}}
{{- if not (or $data .Values.existingSecret) -}}
{{- $tokens := list -}}
{{- range list "admin" "client" "reader" -}}
{{- $token := randAlphaNum 32 -}}
{{- $tokens = append $tokens (print . ":" $token) -}}
{{- $_ := set $data (print (upper .) "_TOKEN") (b64enc $token) -}}
{{- end -}}
{{- $_ := set $data "MUFAKAT_AUTH_TOKENS" (join "," $tokens | b64enc) -}}
{{- $_ := set $data "MUFAKAT_CLUSTER_SECRET" (randAlphaNum 48 | b64enc) -}}
{{- end -}}
{{- $_ := set . "secretData" $data -}}
{{- end -}}
{{- toYaml .secretData -}}
{{- end }}
