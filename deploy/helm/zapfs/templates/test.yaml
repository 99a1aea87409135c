{{- /* Without the extra volumes: the test reads none, and a server's may be attachable to one node only. */}}
{{- $values := omit (include "zapfs.jobValues" . | fromYaml) "extraVolumes" "extraVolumeMounts" }}
{{- $role := dict "root" . "component" "test" "values" $values "secrets" (list "root_access_key" "root_secret_key") "listeners" list }}
{{- $url := printf "%s://%s:8082" (include "zapfs.scheme" (list . "s3") | lower) (include "zapfs.host" (list . (printf "%s-s3" (include "zapfs.fullname" .)))) }}
apiVersion: v1
kind: Pod
metadata:
  {{- include "zapfs.metadata" (list . (printf "%s-test" (include "zapfs.fullname" .)) "test") | nindent 2 }}
    {{- with omit ($values.podLabels | default dict) "app.kubernetes.io/version" "app.kubernetes.io/managed-by" "helm.sh/chart" }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    {{- with $values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "zapfs.podSpec" $role | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: test
      {{- include "zapfs.container" $role | nindent 6 }}
      command: [python3, /etc/zapfs/try_s3.py, {{ quote $url }}, {{ .Values.settings.region | default "us-east-1" | quote }}]
      env:
        {{- include "zapfs.env" $role | nindent 8 }}
      volumeMounts:
        {{- include "zapfs.mounts" $role | nindent 8 }}
  volumes:
    {{- include "zapfs.volumes" $role | nindent 4 }}
