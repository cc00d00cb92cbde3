{{/* Refuses values that the schema cannot. */}}
{{- define "meridian.checkValues" -}}
{{- $_ := required "set the value `region` to the name of this release's region, for example with --set region=us-east-1" .Values.region }}
{{- $name := include "meridian.name" . }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" $name) }}
  {{- fail (printf "choose another release name: %s must begin with a letter, and have no dot and at most 40 characters" $name) }}
{{- end }}
{{- $earlier := list }}
{{- range $region := include "meridian.regions" . | fromJsonArray }}
  {{- range $earlier }}
    {{- if or (eq .name $region.name) (eq .service $region.service) }}
      {{- fail (printf "otherRegions repeats the name or service of region %s; list every other region once" .name) }}
    {{- end }}
    {{- if and (lt (int .firstId) (add $region.firstId $region.count)) (lt (int $region.firstId) (add .firstId .count)) }}
      {{- fail (printf "the node ids of regions %s and %s overlap; give each region its own range with firstId, such as 1, 1001 and 2001" .name $region.name) }}
    {{- end }}
  {{- end }}
  {{- $earlier = append $earlier $region }}
{{- end }}
{{- end }}

{{/* Refuses a Secret that lacks a key. Takes (list $ NAME KEYS). Pods wait for a Secret that does not exist yet. */}}
{{- define "meridian.checkKeys" -}}
{{- $name := index . 1 }}
{{- $keys := last . }}
{{- with lookup "v1" "Secret" (first .).Release.Namespace $name }}
  {{- $data := .data | default dict }}
  {{- $missing := list }}
  {{- range $keys }}
    {{- if not (get $data .) }}{{ $missing = append $missing . }}{{ end }}
  {{- end }}
  {{- if $missing }}
    {{- fail (printf "the Secret %s lacks %s; add what is missing and repeat the command" $name (join ", " $missing)) }}
  {{- end }}
  {{- if hasKey $data "ca.key" }}
    {{- fail (printf "the Secret %s contains ca.key, with which any node could issue certificates; remove that key" $name) }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "meridian.checkSecrets" -}}
{{- include "meridian.checkKeys" (list . .Values.secretName (list "cluster.secret" "data.key")) }}
{{- if not .Values.tls.certManager.issuerRef }}
  {{- $keys := list "ca.crt" }}
  {{- range include "meridian.ids" . | fromJsonArray }}
    {{- $keys = concat $keys (list (printf "node-%s.crt" .) (printf "node-%s.key" .)) }}
  {{- end }}
  {{- if .Values.router.count }}
    {{- $keys = concat $keys (list "router.crt" "router.key") }}
  {{- end }}
  {{- include "meridian.checkKeys" (list . .Values.tls.secretName $keys) }}
{{- end }}
{{- end }}

{{/* Refuses an upgrade that would stop a member of the cluster for good, or reuse the id of a removed one. */}}
{{- define "meridian.checkScaling" -}}
{{- $name := include "meridian.name" . }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- $start := dig "spec" "ordinals" "start" 0 . | int }}
  {{- if lt (int $.Values.node.firstId) $start }}
    {{- fail (printf "node.firstId is %d and cannot be lowered, because the id of a removed node cannot be reused; to add nodes, raise node.count" $start) }}
  {{- end }}
  {{- $ids := include "meridian.ids" $ | fromJsonArray }}
  {{- range $id := untilStep $start (add $start .spec.replicas | int) 1 }}
    {{- if not (has (toString $id) $ids) }}
      {{- /* A node that was removed is not ready. */}}
      {{- range lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $id) | dig "status" "conditions" list }}
        {{- if and (eq .type "Ready") (eq .status "True") }}
          {{- fail (printf "this upgrade would stop node %d, which is in service. To scale down, remove the nodes with the LOWEST ids, beginning with `kubectl --namespace %s exec %s-%d -- meridian admin node remove %[4]d`, and wait until their pods are not ready. Then raise node.firstId and lower node.count by their number" $id $.Release.Namespace $name $start) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
