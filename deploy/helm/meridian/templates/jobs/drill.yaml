{{- /*
An unattended drill. The cluster keeps its journal and its result, and its log lists the writes that it stranded. The
chart creates no claim for its files, because `helm --wait` would wait for a claim that is bound only by its first pod.
An upgrade with --reuse-values lacks the values that are newer than the previous release.
*/}}
{{- if (.Values.drill).enabled }}
{{- $drill := .Values.drill }}
{{- $name := include "meridian.name" . }}
{{- if and .Values.node.settings.require_access_keys (not $drill.keySecretName) }}
  {{- fail "the nodes require access keys, so set drill.keySecretName to a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY" }}
{{- end }}
{{- if not .Values.router.count }}
  {{- fail "a drill needs a router; enable it in a release whose router.count is at least 1" }}
{{- end }}
{{- $hasTarget := false }}
{{- range .Values.otherRegions }}
  {{- $hasTarget = or $hasTarget (not .witness) }}
{{- end }}
{{- if not (or $drill.scenario $hasTarget) }}
  {{- fail "the default drill evacuates a region, so it needs a data region in otherRegions; with one region, set drill.scenario" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "meridian.metadata" (list . "-drill" "drill") | nindent 2 }}
data:
  cluster.json: |
    {{- include "meridian.clusterFile" . | nindent 4 }}
  {{- with $drill.scenario }}
  scenario.toml: |
    {{- trim . | nindent 4 }}
  {{- end }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "meridian.metadata" (list . "-drill" "drill") | nindent 2 }}
spec:
  schedule: {{ quote $drill.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  # A missed drill must not begin at an unplanned time.
  startingDeadlineSeconds: 600
  # The logs of these Jobs can be the only record of stranded writes.
  successfulJobsHistoryLimit: 10
  failedJobsHistoryLimit: 10
  jobTemplate:
    spec:
      backoffLimit: 0
      activeDeadlineSeconds: 14400
      template:
        metadata:
          labels:
            {{- include "meridian.selector" (list . "drill") | nindent 12 }}
        spec:
          restartPolicy: Never
          # On SIGTERM the drill undoes its changes. If it is killed, the cluster does.
          terminationGracePeriodSeconds: 300
          {{- include "meridian.pod" (list . .Values.router) | nindent 10 }}
          containers:
            - {{ include "meridian.container" . | indent 14 | trim }}
              args:
                - drill
                {{- if $drill.scenario }}
                - run
                - /etc/meridian/drill/scenario.toml
                {{- else }}
                - evacuate
                {{- end }}
                - --unattended
                - --cluster=/etc/meridian/drill/cluster.json
                - --cluster-secret-file=/etc/meridian/secrets/cluster.secret
                - --state-dir=/var/lib/meridian/journals
                - --report=/var/lib/meridian/report
                {{- with $drill.abortUnless }}
                - {{ print "--abort-unless=" . | quote }}
                {{- end }}
                {{- with $drill.options }}
                {{- toYaml . | nindent 16 }}
                {{- end }}
              {{- with $drill.keySecretName }}
              envFrom:
                - secretRef:
                    name: {{ quote . }}
              {{- end }}
              resources:
                {{- toYaml $drill.resources | nindent 16 }}
              volumeMounts:
                - {name: drill, mountPath: /etc/meridian/drill, readOnly: true}
                - {name: secrets, mountPath: /etc/meridian/secrets, readOnly: true}
                - {name: tls, mountPath: /etc/meridian/tls, readOnly: true}
                - {name: state, mountPath: /var/lib/meridian}
          volumes:
            - name: drill
              configMap:
                name: {{ $name }}-drill
            - {{ include "meridian.clusterSecretVolume" . | indent 14 | trim }}
            - name: tls
              secret:
                secretName: {{ include "meridian.tlsSecret" (list . "router") | quote }}
                items:
                  - {key: ca.crt, path: ca.crt}
            - name: state
              {{- with $drill.claimName }}
              persistentVolumeClaim:
                claimName: {{ quote . }}
              {{- else }}
              emptyDir: {}
              {{- end }}
{{- end }}
