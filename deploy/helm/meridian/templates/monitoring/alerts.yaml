{{- if .Values.monitoring.alerts -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "meridian.monitoringMetadata" (list . "" dict) | nindent 2 }}
spec:
  {{- include "meridian.linkedFile" (list . "alerts.yaml") | nindent 2 }}
{{- end }}
