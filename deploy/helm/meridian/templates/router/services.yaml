{{- if .Values.router.count -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "meridian.metadata" (list . "-router" "router") | nindent 2 }}
  {{- with .Values.router.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.router.service.type }}
  selector:
    {{- include "meridian.selector" (list . "router") | nindent 4 }}
  ports:
    - {name: client, port: 8000, targetPort: client}
    - {name: regional, port: 8001, targetPort: regional}
---
# A name for each router, for operators and Prometheus.
apiVersion: v1
kind: Service
metadata:
  {{- include "meridian.metadata" (list . "-routers" "router") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "meridian.selector" (list . "router") | nindent 4 }}
  ports:
    - {name: admin, port: 8100, targetPort: admin}
{{- end }}
