{{- $manager := .Values.tls.certManager }}
{{- if $manager.issuerRef }}
{{- $name := include "meridian.name" . }}
{{- $domain := include "meridian.domain" . }}
{{- $identity := printf "%s.meridian.internal" .Values.tls.clusterName }}

{{- /* The DNS names of each holder: its identity in the cluster, and then the names that clients connect to. */}}
{{- $holders := dict }}
{{- range include "meridian.ids" . | fromJsonArray }}
  {{- $_ := set $holders (print "node-" .) (list
    (printf "node-%s.%s" . $identity)
    (printf "nodes.%s" $identity)
    (include "meridian.host" (list (include "meridian.service" $) .))
    (printf "%s-client.%s" $name $domain)
    (printf "%s-client.%s.svc" $name $.Release.Namespace)) }}
{{- end }}
{{- if .Values.router.count }}
  {{- $_ := set $holders "router" (concat (list
    (printf "router.%s" $identity)
    (printf "*.%s-routers.%s" $name $domain)
    (printf "%s-router.%s" $name $domain)
    (printf "%s-router.%s.svc" $name .Release.Namespace)) $manager.routerNames) }}
{{- end }}

{{- range $holder, $names := $holders }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "meridian.metadata" (list $ (print "-" $holder) "certificate") | nindent 2 }}
spec:
  secretName: {{ include "meridian.tlsSecret" (list $ $holder) }}
  issuerRef:
    {{- toYaml $manager.issuerRef | nindent 4 }}
  duration: {{ $manager.duration }}
  dnsNames:
    {{- toYaml $names | nindent 4 }}
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
    encoding: PKCS8
    rotationPolicy: Always
{{- end }}
{{- end }}
