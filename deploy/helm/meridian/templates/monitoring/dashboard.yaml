{{- if .Values.monitoring.dashboard -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "meridian.monitoringMetadata" (list . "-dashboard" (dict "grafana_dashboard" "1")) | nindent 2 }}
data:
  meridian.json: |
    {{- include "meridian.linkedFile" (list . "dashboard.json") | nindent 4 }}
{{- end }}
