{{- $name := include "meridian.name" . }}
{{- $config := include "meridian.nodeConfig" . }}
{{- $host := include "meridian.host" (list (include "meridian.service" .) "$(MERIDIAN_NODE_ID)") }}
{{- $ids := include "meridian.ids" . | fromJsonArray -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "meridian.metadata" (list . "" "node") | nindent 2 }}
  annotations:
    {{- include "meridian.defaultsAnnotation" . | nindent 4 }}
data:
  node.toml: |
    {{- trim $config | nindent 4 }}
  cluster.json: |
    {{- include "meridian.clusterFile" . | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "meridian.metadata" (list . "" "node") | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ int .Values.node.count }}
  ordinals:
    start: {{ int .Values.node.firstId }}
  # No node is ready until a majority runs, so pods cannot start one after the other. Updates are still sequential.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int .Values.node.minReadySeconds }}
  updateStrategy:
    type: RollingUpdate
    # Without this section, a new pod can start from the previous template, which may lack its certificate.
    rollingUpdate:
      partition: 0
  selector:
    matchLabels:
      {{- include "meridian.selector" (list . "node") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "meridian.selector" (list . "node") | nindent 8 }}
      annotations:
        {{- merge (dict "checksum/config" (sha256sum $config)) .Values.node.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "meridian.pod" (list . .Values.node) | nindent 6 }}
      {{- include "meridian.spread" (list . "node" (eq .Values.node.spread "required")) | nindent 6 }}
      {{- with .Values.node.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: 60
      containers:
        - {{ include "meridian.container" . | indent 10 | trim }}
          args: [serve, --config, /etc/meridian/config/node.toml]
          env:
            - name: MERIDIAN_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: POD_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            # The quotes keep a zone such as 1 from being read as a number.
            - {name: MERIDIAN_ZONE, value: '"$(POD_ZONE)"'}
            - {name: MERIDIAN_ADVERTISE_CLIENT, value: "{{ $host }}:8000"}
            - {name: MERIDIAN_ADVERTISE_ADMIN, value: "{{ $host }}:8100"}
            - {name: MERIDIAN_ADVERTISE_PEER, value: "{{ $host }}:8200"}
            - {name: MERIDIAN_TLS_CERTIFICATE_FILE, value: /etc/meridian/tls/node-$(MERIDIAN_NODE_ID).crt}
            - {name: MERIDIAN_TLS_KEY_FILE, value: /etc/meridian/tls/node-$(MERIDIAN_NODE_ID).key}
            # For `kubectl exec POD -- meridian admin`.
            - {name: MERIDIAN_CLUSTER, value: /etc/meridian/config/cluster.json}
            - {name: MERIDIAN_ADMIN_SECRET_FILE, value: /etc/meridian/secrets/cluster.secret}
            {{- with .Values.node.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: client, containerPort: 8000}
            - {name: admin, containerPort: 8100}
            - {name: peer, containerPort: 8200}
          {{- include "meridian.probes" . | nindent 10 }}
          resources:
            {{- toYaml .Values.node.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/meridian}
            - {name: config, mountPath: /etc/meridian/config, readOnly: true}
            - {name: secrets, mountPath: /etc/meridian/secrets, readOnly: true}
            - {name: tls, mountPath: /etc/meridian/tls, readOnly: true}
            {{- with .Values.node.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ $name }}
        - name: secrets
          secret:
            secretName: {{ quote .Values.secretName }}
            defaultMode: 0440
        # The pods share one template, so each mounts all certificates. One file mounted by subPath would not be renewed.
        - name: tls
          projected:
            defaultMode: 0440
            sources:
              {{- if .Values.tls.certManager.issuerRef }}
              {{- range $index, $id := $ids }}
              - secret:
                  name: {{ include "meridian.tlsSecret" (list $ (print "node-" $id)) }}
                  items:
                    - {key: tls.crt, path: node-{{ $id }}.crt}
                    - {key: tls.key, path: node-{{ $id }}.key}
                    {{- if eq $index 0 }}
                    - {key: ca.crt, path: ca.crt}
                    {{- end }}
              {{- end }}
              {{- else }}
              - secret:
                  name: {{ quote .Values.tls.secretName }}
              {{- end }}
        {{- with .Values.node.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- include "meridian.claimTemplates" (list . "data" .Values.node.storage) | nindent 2 }}
---
{{ include "meridian.disruptionBudget" (list . "" "node") }}
