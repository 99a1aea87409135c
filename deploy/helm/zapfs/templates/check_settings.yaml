{{- /*
Each role reads its new settings and Secrets with its new image, before anything is changed. Argo CD and `helm template`
report every run as an install, and so omit this: they would also run it before the Secrets exist.
*/ -}}
{{- define "zapfs.checkHook" -}}
annotations:
  helm.sh/hook: pre-upgrade
  helm.sh/hook-weight: {{ quote . }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end -}}
{{- if and .Release.IsUpgrade (not (regexMatch "^v?0\\.[123]\\." (include "zapfs.version" .))) }}
{{- $name := printf "%s-check" (include "zapfs.fullname" .) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "zapfs.metadata" (list . $name "check") | nindent 2 }}
  {{- include "zapfs.checkHook" -1 | nindent 2 }}
data:
  {{- range list "zapfs" "manager" "internal" }}
  {{ . }}.toml: {{ include "zapfs.settings" (list $ .) | toJson }}
  {{- end }}
  check_settings.py: {{ .Files.Get "files/check_settings.py" | toJson }}
{{- with include "zapfs.secretSettings" . }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "zapfs.metadata" (list $ $name "check") | nindent 2 }}
  {{- include "zapfs.checkHook" -1 | nindent 2 }}
type: Opaque
data:
  {{- trim . | nindent 2 }}
{{- end }}
{{- $roles := dict "manager" .Values.managers "file" .Values.fileHosts "gateway" .Values.gateways }}
{{- range $component, $given := ternary (dict "server" .Values.server) $roles (eq .Values.mode "server") }}
{{- $values := set (include "zapfs.helperValues" $given | fromYaml) "tag" $given.tag }}
{{- $role := dict "root" $ "component" $component "values" $values "listeners" list "check" $name
  "secrets" (get (include "zapfs.requiredSecrets" $ | fromYaml) $component)
  "database" (and (eq $component "gateway") (not (include "zapfs.isReplicated" $))) }}
{{- $pod := merge (dict "component" "check") $role }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "zapfs.metadata" (list $ (printf "%s-%s" $name $component) "check") | nindent 2 }}
  {{- include "zapfs.checkHook" 0 | nindent 2 }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Also ends the wait for an image or a Secret that does not exist.
  activeDeadlineSeconds: 280
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      {{- include "zapfs.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "zapfs.podSpec" $pod | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: check
          {{- include "zapfs.container" $role | nindent 10 }}
          command: [python3, /etc/zapfs/check_settings.py]
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            {{- include "zapfs.env" $role | nindent 12 }}
            {{- include "zapfs.extraEnv" $role | nindent 12 }}
          volumeMounts:
            {{- include "zapfs.mounts" $role | nindent 12 }}
      volumes:
        {{- include "zapfs.volumes" $role | nindent 8 }}
{{- end }}
{{- end }}
