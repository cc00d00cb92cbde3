{{- /*
`helm test`, and the condition for an upgrade. A StatefulSet restarts its highest pod even if a lower one is down, which
would cost the region its majority. If no node is ready, there is nothing to protect, and the upgrade may be the repair.
*/}}
{{- $hooks := "test" }}
{{- $ids := include "meridian.ids" . | fromJsonArray }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "meridian.name" .) }}
{{- if dig "status" "readyReplicas" 0 $running }}
  {{- $hooks = "pre-upgrade,test" }}
  {{- /* The nodes that this upgrade adds do not exist yet. */}}
  {{- $end := add (dig "spec" "ordinals" "start" 0 $running) $running.spec.replicas }}
  {{- $ids = slice $ids 0 (sub $end .Values.node.firstId | min (len $ids) | max 1) }}
{{- end -}}
apiVersion: v1
kind: Pod
metadata:
  {{- include "meridian.metadata" (list . "-health-check" "health-check") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- include "meridian.adminPod" (list . $ids (list "status" "--check" "--watch=5s" "--timeout=1m")) | nindent 2 }}
