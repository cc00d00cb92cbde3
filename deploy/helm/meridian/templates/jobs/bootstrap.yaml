{{- /*
Not a hook: `helm install --wait` runs its hooks when the pods are ready, and they become ready through this Job.

`cluster init` requires every node to respond and none to belong to a cluster, so it creates no second cluster while
any volume has data. An upgrade renders the Job only to continue one that has not succeeded.
*/}}
{{- $name := include "meridian.name" . }}
{{- $isNeeded := .Release.IsInstall }}
{{- range (lookup "batch/v1" "Job" .Release.Namespace "").items }}
  {{- if and (regexMatch (printf "^%s-bootstrap-[0-9a-f]{8}$" $name) .metadata.name) (not .status.succeeded) }}
    {{- $isNeeded = true }}
  {{- end }}
{{- end }}

{{- if and .Values.bootstrap.enabled $isNeeded }}
{{- $count := .Values.node.count }}
{{- range .Values.otherRegions }}
  {{- $count = add $count .count }}
{{- end }}
{{- $arguments := list "cluster" "init" "--if-needed" (printf "--nodes=%d" (int $count)) (print "--timeout=" .Values.bootstrap.timeout) }}
{{- range .Values.otherRegions }}
  {{- if .witness }}
    {{- $arguments = append $arguments (print "--witness=" .name) }}
  {{- end }}
{{- end }}
{{- $pod := include "meridian.adminPod" (list . (list (int .Values.node.firstId)) $arguments) }}
{{- /* A Job cannot be changed, so another specification gets another name. */}}
{{- $suffix := print $pod .Release.Revision | sha256sum | trunc 8 -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "meridian.metadata" (list . (print "-bootstrap-" $suffix) "bootstrap") | nindent 2 }}
spec:
  backoffLimit: 2
  template:
    metadata:
      labels:
        {{- include "meridian.selector" (list . "bootstrap") | nindent 8 }}
    spec:
      {{- $pod | nindent 6 }}
{{- end }}
