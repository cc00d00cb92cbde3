{{/*
Settings as TOML with dotted keys. Takes (list PREFIX SETTINGS).
`toToml` is not used, because it writes the integers of a values file as floats.
*/}}
{{- define "meridian.toml" -}}
{{- $prefix := first . }}
{{- range $name, $value := last . }}
  {{- $key := print $prefix (regexMatch "^[A-Za-z0-9_-]+$" $name | ternary $name (quote $name)) }}
  {{- if kindIs "map" $value }}
    {{- include "meridian.toml" (list (print $key ".") $value) }}
  {{- else if not (kindIs "invalid" $value) }}
    {{- printf "%s = %s\n" $key (toJson $value) }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
Always written, and never consulted. Without it, the chart of 0.6.0 would omit `follow_routers`, `leave_degraded` and
`read_leases` after a rollback.
*/}}
{{- define "meridian.defaultsAnnotation" -}}
meridian/defaults: "true"
{{- end }}

{{/* Not empty if the claims of this release's nodes exist. */}}
{{- define "meridian.hasVolumes" -}}
{{- $pattern := printf "^data-%s-[0-9]+$" (include "meridian.name" .) }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
  {{- if regexMatch $pattern .metadata.name }}true{{ end }}
{{- end }}
{{- end }}

{{/* The chart's settings followed by the user's, which must not repeat them. Takes (list $ COMPONENT DERIVED ELSEWHERE). */}}
{{- define "meridian.settings" -}}
{{- $ := first . }}
{{- $component := index . 1 }}
{{- $derived := merge (index . 2) (dict
  "listen_admin" (print $.Values.listenAddress ":8100")
  "cluster_secret_file" "/etc/meridian/secrets/cluster.secret"
  "tls" (dict "mode" "required" "clients" $.Values.tls.clients "authority_file" "/etc/meridian/tls/ca.crt")) }}
{{- $given := (get $.Values $component).settings }}
{{- range concat (keys $derived | sortAlpha) (last .) }}
  {{- if hasKey $given . }}
    {{- fail (printf "%s.settings.%s cannot be set, because the chart derives it from other values; remove it" $component .) }}
  {{- end }}
{{- end }}
{{- range get (dict "node" (list "read_leases") "router" (list "follow_routers" "leave_degraded")) $component }}
  {{- if not (hasKey $given .) }}{{ $_ := set $derived . true }}{{ end }}
{{- end }}
{{- include "meridian.toml" (list "" $derived) }}
{{- include "meridian.toml" (list "" $given) }}
{{- end }}

{{/*
What all nodes share; the StatefulSet sets the rest in the environment. It does not depend on the number of nodes in any
region, so that scaling restarts none.
*/}}
{{- define "meridian.nodeConfig" -}}
{{- $seeds := list }}
{{- range include "meridian.regions" . | fromJsonArray }}
  {{- $seeds = append $seeds (print .service ":8200") }}
{{- end }}
{{- $derived := dict
  "region" .Values.region
  "listen_client" (print .Values.listenAddress ":8000")
  "listen_peer" (print .Values.listenAddress ":8200")
  "seeds" $seeds
  "auto_join" true
  "data_dir" "/var/lib/meridian/data"
  "encryption_key_file" "/etc/meridian/secrets/data.key" }}
{{- $elsewhere := list "node_id" "zone" "advertise_client" "advertise_admin" "advertise_peer" "encryption_key_command" }}
{{- include "meridian.settings" (list . "node" $derived $elsewhere) }}
{{- end }}

{{- define "meridian.routerConfig" -}}
{{- $derived := dict
  "listen" (print .Values.listenAddress ":8000")
  "listen_regional" (print .Values.listenAddress ":8001")
  "state_file" "/var/lib/meridian/router.json"
  "tls" (dict "certificate_file" "/etc/meridian/tls/router.crt" "key_file" "/etc/meridian/tls/router.key") }}
{{- include "meridian.settings" (list . "router" $derived (list "regions")) }}
{{- range include "meridian.routedRegions" . | fromJsonArray }}
[[regions]]
name = {{ quote .name }}
endpoints = [{{ range .nodes }}"{{ .host }}:8000", {{ end }}]
admin_endpoints = [{{ range .nodes }}"{{ .host }}:8100", {{ end }}]
{{ end }}
{{- end }}

{{/* The cluster file, for commands that run in a node's pod. */}}
{{- define "meridian.clusterFile" -}}
{{- $name := include "meridian.name" . }}
{{- $domain := include "meridian.domain" . }}
{{- $regions := list }}
{{- range include "meridian.regions" . | fromJsonArray }}
  {{- $nodes := list }}
  {{- $endpoints := list }}
  {{- range .nodes }}
    {{- $endpoint := printf "https://%s:8000" .host }}
    {{- $endpoints = append $endpoints $endpoint }}
    {{- $nodes = append $nodes (dict "id" .id "endpoint" $endpoint "admin" (printf "https://%s:8100" .host)) }}
  {{- end }}
  {{- $regions = append $regions (dict "name" .name "endpoints" $endpoints "nodes" $nodes) }}
{{- end }}
{{- $file := dict "ca" "/etc/meridian/tls/ca.crt" "consecutive_ids" true "regions" $regions "router" (printf "https://%s-client.%s:8000" $name $domain) }}
{{- if .Values.router.count }}
  {{- $_ := set $file "router" (printf "https://%s-router.%s:8000" $name $domain) }}
  {{- $_ = set $file "router_regional" (printf "https://%s-router.%s:8001" $name $domain) }}
  {{- $admins := list }}
  {{- range until (int .Values.router.count) }}
    {{- $admins = append $admins (printf "https://%s-router-%d.%s-routers.%s:8100" $name . $name $domain) }}
  {{- end }}
  {{- $_ = merge $file (dict "router_admin" (first $admins) "router_admins" $admins) }}
{{- end }}
{{- toPrettyJson $file }}
{{- end }}

{{/* A file of deploy/prometheus. Takes (list $ NAME). A checkout without symbolic links has only the link's target path. */}}
{{- define "meridian.linkedFile" -}}
{{- $text := (first .).Files.Get (print "files/" (last .)) | trim }}
{{- if not (contains "\n" $text) }}
  {{- fail (printf "files/%s must be a symbolic link to deploy/prometheus/%[1]s, or a copy of it" (last .)) }}
{{- end }}
{{- $text }}
{{- end }}
