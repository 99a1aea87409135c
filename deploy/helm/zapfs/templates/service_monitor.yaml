{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "zapfs.metadata" (list . (include "zapfs.fullname" .) "metrics") | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # One job for the whole release, as dashboards and alerts expect.
  jobLabel: app.kubernetes.io/instance
  selector:
    matchLabels:
      {{- include "zapfs.selector" . | nindent 6 }}
  endpoints:
    {{- range $port := list "admin" "operations" }}
    {{- $scheme := include "zapfs.scheme" (list $ $port) | lower }}
    - port: {{ $port }}
      path: /metrics
      interval: {{ $.Values.serviceMonitor.interval }}
      scheme: {{ $scheme }}
      {{- if eq $scheme "https" }}
      # Pods are asked by their addresses, which no certificate names.
      tlsConfig: {insecureSkipVerify: true}
      {{- end }}
      {{- if not (contains "zapfs" $.Release.Name) }}
      # The alerts select jobs whose names contain "zapfs".
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $.Release.Name }}-zapfs}
      {{- end }}
      authorization:
        credentials:
          name: {{ include "zapfs.secret" $ }}
          key: metrics_token
    {{- end }}
{{- end }}
