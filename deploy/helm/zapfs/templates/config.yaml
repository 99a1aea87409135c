{{- include "zapfs.check" . -}}
{{- include "zapfs.checkChanges" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "zapfs.metadata" (list . (include "zapfs.fullname" .) "settings") | nindent 2 }}
data:
  {{- range list "zapfs" "manager" "internal" }}
  {{ . }}.toml: |
    {{- include "zapfs.settings" (list $ .) | nindent 4 }}
  {{- end }}
  try_s3.py: |
    {{- .Files.Get "files/try_s3.py" | nindent 4 }}
  {{- if eq .Values.mode "cluster" }}
  start_manager.py: |
    {{- .Files.Get "files/start_manager.py" | nindent 4 }}
  add_devices.py: |
    {{- .Files.Get "files/add_devices.py" | nindent 4 }}
  {{- end }}
{{- with include "zapfs.secretSettings" . }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "zapfs.metadata" (list $ (printf "%s-settings" (include "zapfs.fullname" $)) "settings") | nindent 2 }}
type: Opaque
data:
  {{- trim . | nindent 2 }}
{{- end }}
{{- if not .Values.serviceAccount.existing }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "zapfs.metadata" (list . (include "zapfs.fullname" .) "pods") | nindent 2 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
