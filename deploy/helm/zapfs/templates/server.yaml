{{- if eq .Values.mode "server" }}
{{- $name := include "zapfs.fullname" . }}
{{- $role := dict "root" . "component" "server" "values" .Values.server
  "secrets" (include "zapfs.requiredSecrets" . | fromYaml).server "listeners" (list "s3" "admin") }}
{{- $restoring := (.Values.backup | default dict).restoring }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "zapfs.metadata" (list . $name "server") | nindent 2 }}
spec:
  serviceName: {{ $name }}-s3
  replicas: 1
  # With the default, a pod that never was ready is not replaced when the next upgrade mends it.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "zapfs.pods" (list . "server") | nindent 6 }}
  template:
    metadata:
      {{- include "zapfs.podMetadata" $role | nindent 6 }}
    spec:
      {{- include "zapfs.servingPodSpec" $role | nindent 6 }}
      containers:
        - name: server
          {{- include "zapfs.container" $role | nindent 10 }}
          {{- if $restoring }}
          command: [sh, -c, "trap 'exit 0' TERM; echo 'the server is stopped, because backup.restoring is true'; sleep infinity & wait"]
          {{- else }}
          args: [server]
          {{- end }}
          env:
            {{- include "zapfs.env" $role | nindent 12 }}
            - name: ZAPFS_DATA_DIR
              value: /data/server
            - name: ZAPFS_S3_BIND
              value: "{{ include "zapfs.any" . }}:8082"
            - name: ZAPFS_ADMIN_BIND
              value: "{{ include "zapfs.any" . }}:8060"
            {{- include "zapfs.extraEnv" $role | nindent 12 }}
          ports:
            - {name: s3, containerPort: 8082}
            - {name: admin, containerPort: 8060}
          {{- include "zapfs.leave" . | nindent 10 }}
          {{- if not $restoring }}
          {{- include "zapfs.probes" (dict "root" . "listener" "admin" "port" "admin" "minutes" 60) | nindent 10 }}
          {{- end }}
          volumeMounts:
            - name: data
              mountPath: /data
            {{- include "zapfs.mounts" $role | nindent 12 }}
      volumes:
        {{- include "zapfs.volumes" $role | nindent 8 }}
  volumeClaimTemplates:
    {{- include "zapfs.claim" (list "data" .Values.server.storage) | nindent 4 }}
{{- end }}
