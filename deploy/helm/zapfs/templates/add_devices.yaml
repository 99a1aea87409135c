{{- define "zapfs.addDevices" -}}
{{- $name := include "zapfs.fullname" . }}
{{- $role := dict "root" . "component" "add-devices" "values" (include "zapfs.jobValues" . | fromYaml)
  "secrets" (list "root_access_key" "root_secret_key") "listeners" (list "admin") }}
{{- $hosts := list }}
{{- range until (int .Values.fileHosts.replicas) }}
{{- $hosts = append $hosts (printf "%s-file-%d" $name .) }}
{{- end }}
{{- $command := list "python3" "/etc/zapfs/add_devices.py" (join "," $hosts) (toString .Values.fileHosts.devices) }}
{{- with .Values.fileHosts.redundancy }}
{{- $command = append $command (toString .) }}
{{- end }}
backoffLimit: 6
template:
  metadata:
    {{- include "zapfs.podMetadata" $role | nindent 4 }}
  spec:
    {{- include "zapfs.podSpec" $role | nindent 4 }}
    restartPolicy: OnFailure
    containers:
      - name: add-devices
        {{- include "zapfs.container" $role | nindent 8 }}
        command: {{ toJson $command }}
        env:
          {{- include "zapfs.env" $role | nindent 10 }}
          - name: ZAPFS_ENDPOINT
            value: {{ include "zapfs.adminUrl" . }}
          {{- if include "zapfs.usesTls" $role }}
          - name: ZAPFS_CA_FILE
            value: /run/zapfs/tls/ca.crt
          {{- end }}
          {{- include "zapfs.extraEnv" $role | nindent 10 }}
        volumeMounts:
          {{- include "zapfs.mounts" $role | nindent 10 }}
    volumes:
      {{- include "zapfs.volumes" $role | nindent 6 }}
{{- end }}
{{- if and (eq .Values.mode "cluster") .Values.fileHosts.addDevices }}
{{- $spec := include "zapfs.addDevices" . | trim }}
# No hook: gateways are ready only when there are devices, and `--wait` would wait for them before hooks run. A Job cannot
# be changed, so another one has another name.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "zapfs.metadata" (list . (printf "%s-devices-%s" (include "zapfs.fullname" .) (sha256sum $spec | trunc 8)) "add-devices") | nindent 2 }}
spec:
  {{- $spec | nindent 2 }}
{{- end }}
