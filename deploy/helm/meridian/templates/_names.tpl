{{/* The name of the nodes' StatefulSet and headless Service, and the prefix of all other names. */}}
{{- define "meridian.name" -}}
{{ contains "meridian" .Release.Name | ternary .Release.Name (printf "%s-meridian" .Release.Name) }}
{{- end }}

{{/* The DNS suffix of the Services in the namespace. */}}
{{- define "meridian.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The DNS name of the nodes' headless Service. */}}
{{- define "meridian.service" -}}
{{ include "meridian.name" . }}.{{ include "meridian.domain" . }}
{{- end }}

{{/* The DNS name of a node. Takes (list SERVICE ID). */}}
{{- define "meridian.host" -}}
{{ first . | splitList "." | first }}-{{ last . }}.{{ first . }}
{{- end }}

{{/* The ids of this region's nodes, as a JSON array of strings. */}}
{{- define "meridian.ids" -}}
{{ untilStep (int .Values.node.firstId) (add .Values.node.firstId .Values.node.count | int) 1 | toStrings | toJson }}
{{- end }}

{{/* All regions, this one first, as a JSON array. Each has its values, and `nodes` with the `id` and `host` of each. */}}
{{- define "meridian.regions" -}}
{{- $own := pick .Values.node "firstId" "count" | merge (dict "name" .Values.region "service" (include "meridian.service" .)) }}
{{- $regions := list }}
{{- range $region := prepend .Values.otherRegions $own }}
  {{- $nodes := list }}
  {{- range $id := untilStep (int .firstId) (add .firstId .count | int) 1 }}
    {{- $nodes = append $nodes (dict "id" $id "host" (include "meridian.host" (list $region.service $id))) }}
  {{- end }}
  {{- $regions = append $regions (merge (dict "nodes" $nodes) $region) }}
{{- end }}
{{- toJson $regions }}
{{- end }}

{{/* The regions that routers use, in their order of failover, as a JSON array like that of meridian.regions. */}}
{{- define "meridian.routedRegions" -}}
{{- $regions := dict }}
{{- $names := .Values.router.order | default list }}
{{- range include "meridian.regions" . | fromJsonArray }}
  {{- if not .witness }}
    {{- $_ := set $regions .name . }}
    {{- $names = append $names .name }}
  {{- end }}
{{- end }}
{{- $ordered := list }}
{{- range uniq $names }}
  {{- if not (hasKey $regions .) }}
    {{- fail (printf "router.order names %s, which is a witness or not a region; list only `region` and the data regions of otherRegions" .) }}
  {{- end }}
  {{- $ordered = append $ordered (get $regions .) }}
{{- end }}
{{- toJson $ordered }}
{{- end }}

{{/* The labels that select a component's pods. Takes (list $ COMPONENT). */}}
{{- define "meridian.selector" -}}
app.kubernetes.io/name: meridian
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The name, namespace and labels of an object. Takes (list $ SUFFIX COMPONENT). */}}
{{- define "meridian.metadata" -}}
{{- $ := first . -}}
name: {{ include "meridian.name" $ }}{{ index . 1 }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "meridian.selector" (list $ (last .)) | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ $.Chart.Name }}-{{ $.Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The Secret with a holder's certificate and the authority. Takes (list $ HOLDER), where HOLDER is node-ID or router. */}}
{{- define "meridian.tlsSecret" -}}
{{- $ := first . }}
{{- if $.Values.tls.certManager.issuerRef }}{{ include "meridian.name" $ }}-{{ last . }}-tls
{{- else }}{{ $.Values.tls.secretName }}
{{- end }}
{{- end }}

{{/* The metadata of an object that Prometheus or Grafana selects. Takes (list $ SUFFIX LABELS). */}}
{{- define "meridian.monitoringMetadata" -}}
{{- $ := first . }}
{{- $metadata := include "meridian.metadata" (list $ (index . 1) "monitoring") | fromYaml }}
{{- $_ := merge $metadata.labels $.Values.monitoring.labels (last .) }}
{{- toYaml $metadata }}
{{- end }}
