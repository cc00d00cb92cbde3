{{- if .Values.router.count }}
{{- $name := include "meridian.name" . }}
{{- $config := include "meridian.routerConfig" . }}
{{- $key := empty .Values.tls.certManager.issuerRef | ternary "router" "tls" -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "meridian.metadata" (list . "-router" "router") | nindent 2 }}
data:
  router.toml: |
    {{- trim $config | nindent 4 }}
---
# Not a Deployment: without its state file, a restarted router would return to a region that the others have abandoned.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "meridian.metadata" (list . "-router" "router") | nindent 2 }}
spec:
  serviceName: {{ $name }}-routers
  replicas: {{ int .Values.router.count }}
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Delete
    whenScaled: Delete
  selector:
    matchLabels:
      {{- include "meridian.selector" (list . "router") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "meridian.selector" (list . "router") | nindent 8 }}
      annotations:
        {{- merge (dict "checksum/config" (sha256sum $config)) .Values.router.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "meridian.pod" (list . .Values.router) | nindent 6 }}
      {{- include "meridian.spread" (list . "router" false) | nindent 6 }}
      containers:
        - {{ include "meridian.container" . | indent 10 | trim }}
          args: [router, --config, /etc/meridian/config/router.toml]
          ports:
            - {name: client, containerPort: 8000}
            - {name: regional, containerPort: 8001}
            - {name: admin, containerPort: 8100}
          {{- include "meridian.probes" . | nindent 10 }}
          lifecycle:
            # The router accepts connections until the Service has stopped sending them.
            preStop:
              sleep:
                seconds: 5
          resources:
            {{- toYaml .Values.router.resources | nindent 12 }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/meridian}
            - {name: config, mountPath: /etc/meridian/config, readOnly: true}
            - {name: secrets, mountPath: /etc/meridian/secrets, readOnly: true}
            - {name: tls, mountPath: /etc/meridian/tls, readOnly: true}
      volumes:
        - name: config
          configMap:
            name: {{ $name }}-router
        - {{ include "meridian.clusterSecretVolume" . | indent 10 | trim }}
        - name: tls
          secret:
            secretName: {{ include "meridian.tlsSecret" (list . "router") | quote }}
            defaultMode: 0440
            items:
              - {key: ca.crt, path: ca.crt}
              - {key: {{ $key }}.crt, path: router.crt}
              - {key: {{ $key }}.key, path: router.key}
  {{- include "meridian.claimTemplates" (list . "state" .Values.router.storage) | nindent 2 }}
---
{{ include "meridian.disruptionBudget" (list . "-router" "router") }}
{{- end }}
