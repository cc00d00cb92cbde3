{{/* What all pods have in common. Takes (list $ VALUES), where VALUES is `node` or `router`. */}}
{{- define "meridian.pod" -}}
{{- $ := first . -}}
automountServiceAccountToken: false
# The variables that describe a Service named meridian would begin with MERIDIAN_, as settings do.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  seccompProfile:
    type: RuntimeDefault
  {{- with $.Values.userId }}
  runAsUser: {{ int . }}
  runAsGroup: {{ int . }}
  fsGroup: {{ int . }}
  fsGroupChangePolicy: OnRootMismatch
  {{- end }}
{{- with $.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field, $value := pick (last .) "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ dict $field $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{/* What all containers have in common. */}}
{{- define "meridian.container" -}}
name: meridian
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* The probes of a node or router. */}}
{{- define "meridian.probes" -}}
# The recovery of a large log can take minutes, and a restart would only repeat it.
startupProbe:
  httpGet: {path: /health/live, port: admin, scheme: HTTPS}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 1800
livenessProbe:
  httpGet: {path: /health/live, port: admin, scheme: HTTPS}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /health/ready, port: admin, scheme: HTTPS}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 2
{{- end }}

{{/* Spreads a component's pods over zones and machines. Takes (list $ COMPONENT IS_REQUIRED). */}}
{{- define "meridian.spread" -}}
{{- $selector := dict "matchLabels" (include "meridian.selector" (initial .) | fromYaml) }}
{{- $machine := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: {{ last . | ternary "DoNotSchedule" "ScheduleAnyway" }}
    labelSelector:
      {{- toYaml $selector | nindent 6 }}
affinity:
  podAntiAffinity:
    {{- if last . }}
    requiredDuringSchedulingIgnoredDuringExecution:
      {{- list $machine | toYaml | nindent 6 }}
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution:
      {{- list (dict "weight" 100 "podAffinityTerm" $machine) | toYaml | nindent 6 }}
    {{- end }}
{{- end }}

{{/* The claim templates of a StatefulSet. Takes (list $ NAME STORAGE). */}}
{{- define "meridian.claimTemplates" -}}
volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: {{ index . 1 }}
      # The API server refuses every change of a claim template. This fixes both values, whichever tool applies them.
      annotations:
        meridian/region: {{ quote (first .).Values.region }}
        meridian/secret-name: {{ quote (first .).Values.secretName }}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with (last .).className }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests:
          storage: {{ (last .).size }}
{{- end }}

{{/* The volume `secrets` for pods other than nodes, which do not get the master key. */}}
{{- define "meridian.clusterSecretVolume" -}}
name: secrets
secret:
  secretName: {{ quote .Values.secretName }}
  defaultMode: 0440
  items:
    - {key: cluster.secret, path: cluster.secret}
{{- end }}

{{/* The specification of a pod that runs `meridian admin` once. Takes (list $ IDS ARGUMENTS), and calls the nodes IDS. */}}
{{- define "meridian.adminPod" -}}
{{- $ := first . }}
{{- $ids := index . 1 -}}
restartPolicy: Never
{{ include "meridian.pod" (list $ $.Values.node) }}
containers:
  - {{ include "meridian.container" $ | indent 4 | trim }}
    args:
      - admin
      {{- toYaml (last .) | nindent 6 }}
      - --ca=/etc/meridian/tls/ca.crt
      - --cluster-secret-file=/etc/meridian/secrets/cluster.secret
      {{- range $ids }}
      - --endpoint=https://{{ include "meridian.host" (list (include "meridian.service" $) .) }}:8100
      {{- end }}
    resources:
      requests: {cpu: 10m, memory: 256Mi}
      limits: {memory: 256Mi}
    volumeMounts:
      - {name: secrets, mountPath: /etc/meridian/secrets, readOnly: true}
      - {name: tls, mountPath: /etc/meridian/tls, readOnly: true}
volumes:
  - {{ include "meridian.clusterSecretVolume" $ | indent 4 | trim }}
  - name: tls
    secret:
      secretName: {{ include "meridian.tlsSecret" (list $ (print "node-" (first $ids))) | quote }}
      items:
        - {key: ca.crt, path: ca.crt}
{{- end }}

{{/* A disruption budget of one pod. Takes (list $ SUFFIX COMPONENT). */}}
{{- define "meridian.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "meridian.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "meridian.selector" (list (first .) (last .)) | nindent 6 }}
{{- end }}
