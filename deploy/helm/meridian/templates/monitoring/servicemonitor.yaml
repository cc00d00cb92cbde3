{{- if .Values.monitoring.serviceMonitor }}
{{- $holders := dict "node" (printf "node-%d" (int .Values.node.firstId)) }}
{{- if .Values.router.count }}
  {{- $_ := set $holders "router" "router" }}
{{- end }}
{{- range $component, $holder := $holders }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "meridian.monitoringMetadata" (list $ (print "-" $component) dict) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "meridian.selector" (list $ $component) | nindent 6 }}
  endpoints:
    - port: admin
      scheme: https
      tlsConfig:
        # Prometheus connects to the address of a pod, which no certificate names.
        serverName: {{ eq $component "node" | ternary "nodes" "router" }}.{{ $.Values.tls.clusterName }}.meridian.internal
        ca:
          secret:
            name: {{ include "meridian.tlsSecret" (list $ $holder) | quote }}
            key: ca.crt
      relabelings:
        # The alert rules expect these jobs, and identify a process by its instance.
        - {targetLabel: job, replacement: {{ eq $component "node" | ternary "meridian" "meridian-router" }} }
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_name], separator: /}
{{- end }}
{{- end }}
