{{- if include "zapfs.consoleUrl" . }}
{{- $name := include "zapfs.fullname" . }}
{{- $console := .Values.consoleIngress }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "zapfs.metadata" (list . (printf "%s-console" $name) "admin") | nindent 2 }}
  annotations:
    {{- if eq (include "zapfs.scheme" (list . "admin")) "HTTPS" }}
    nginx.ingress.kubernetes.io/backend-protocol: HTTPS
    {{- end }}
    {{- with $console.annotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- with $console.className }}
  ingressClassName: {{ . }}
  {{- end }}
  tls:
    - secretName: {{ $console.tlsSecret }}
      hosts: [{{ $console.host | quote }}]
  rules:
    - host: {{ $console.host | quote }}
      http:
        paths:
          # The admin API and the metrics, which share the port, are not published.
          - path: {{ $console.path | default "" | trimSuffix "/" }}/console
            pathType: Prefix
            backend:
              service:
                name: {{ $name }}-admin
                port: {name: admin}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "zapfs.metadata" (list . (printf "%s-console" $name) "network") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "zapfs.pods" (list . (ternary "server" "manager" (eq .Values.mode "server"))) | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: admin
      from:
        {{- toYaml .Values.networkPolicy.consoleFrom | nindent 8 }}
{{- end }}
{{- end }}
