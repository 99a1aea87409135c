{{- if .Values.tls.certManager.enabled }}
{{- $name := include "zapfs.fullname" . }}
{{- $hosts := list }}
{{- /* A public CA rejects the whole order if it has a name that is only known inside the cluster. */}}
{{- $serviceNames := .Values.tls.certManager.serviceNames }}
{{- if not (kindIs "bool" $serviceNames) }}
{{- $serviceNames = not (regexMatch "lets-?encrypt" .Values.tls.certManager.issuer.name) }}
{{- end }}
{{- if and (not $serviceNames) (has "admin" .Values.tls.listeners) (eq .Values.mode "cluster") .Values.fileHosts.addDevices }}
{{- fail "tls.listeners: with admin, the Job that adds devices needs the names of the Services in the certificate; remove admin, or use a private issuer and set tls.certManager.serviceNames to true" }}
{{- end }}
{{- $services := list "s3" "admin" }}
{{- if (.Values.declaredState | default dict).file }}
{{- $listener := ternary "admin" "operations" (eq .Values.mode "server") }}
{{- if and (not $serviceNames) (has $listener .Values.tls.listeners) }}
{{- fail (printf "tls.listeners: with %s, the Job that applies declaredState needs the names of the Services in the certificate; remove %s, or use a private issuer and set tls.certManager.serviceNames to true" $listener $listener) }}
{{- end }}
{{- if eq .Values.mode "cluster" }}
{{- $services = append $services "ops" }}
{{- end }}
{{- end }}
{{- range ternary $services list $serviceNames }}
{{- $service := printf "%s-%s" $name . }}
{{- $hosts = concat $hosts (list $service (printf "%s.%s.svc" $service $.Release.Namespace) (include "zapfs.host" (list $ $service))) }}
{{- end }}
{{- $hosts = concat $hosts (ternary .Values.ingress.hosts list .Values.ingress.enabled) .Values.tls.certManager.hosts | uniq }}
{{- if not $hosts }}
{{- fail "tls.certManager.hosts: the certificate would have no name; add a public one, such as s3.example.com" }}
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "zapfs.metadata" (list . $name "tls") | nindent 2 }}
spec:
  secretName: {{ include "zapfs.tlsSecret" . }}
  issuerRef:
    group: cert-manager.io
    kind: {{ .Values.tls.certManager.issuer.kind }}
    name: {{ .Values.tls.certManager.issuer.name }}
  dnsNames:
    {{- toYaml $hosts | nindent 4 }}
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
{{- end }}
