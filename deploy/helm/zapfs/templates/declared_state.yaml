{{- if and (.Values.declaredState | default dict).file (not (.Values.backup | default dict).restoring) }}
{{- $name := include "zapfs.fullname" . }}
{{- $server := eq .Values.mode "server" }}
{{- $listener := ternary "admin" "operations" $server }}
{{- $role := dict "root" . "component" "apply" "values" (include "zapfs.jobValues" . | fromYaml)
  "secrets" (list "root_access_key" "root_secret_key") "listeners" (list $listener) }}
{{- $url := include "zapfs.adminUrl" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "zapfs.metadata" (list . (printf "%s-state" $name) "apply") | nindent 2 }}
data:
  state.toml: {{ toJson .Values.declaredState.file }}
{{- if not $server }}
{{- $url = printf "%s://%s:8085" (include "zapfs.scheme" (list . $listener) | lower) (include "zapfs.host" (list . (printf "%s-ops" $name))) }}
---
# Any gateway that is ready, for the admin commands that need the database.
apiVersion: v1
kind: Service
metadata:
  {{- include "zapfs.metadata" (list . (printf "%s-ops" $name) "apply") | nindent 2 }}
spec:
  selector:
    {{- include "zapfs.pods" (list . "gateway") | nindent 4 }}
  ports:
    - {name: operations, port: 8085, targetPort: operations}
{{- end }}
---
# A hook, so that every upgrade applies the file again, and fails if that fails.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "zapfs.metadata" (list . (printf "%s-apply" $name) "apply") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  # During an upgrade, a pod of the old release may answer first.
  backoffLimit: 4
  activeDeadlineSeconds: 1800
  template:
    metadata:
      {{- include "zapfs.podMetadata" $role | nindent 6 }}
    spec:
      {{- include "zapfs.podSpec" $role | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: apply
          {{- include "zapfs.container" $role | nindent 10 }}
          # Exit code 3: the server is not ready yet.
          command:
            - sh
            - -c
            - until zapfs admin apply /run/zapfs/state/state.toml; do code=$?; [ $code = 3 ] || exit $code; sleep 5; done
          env:
            {{- include "zapfs.env" $role | nindent 12 }}
            - name: ZAPFS_ENDPOINT
              value: {{ $url }}
            {{- if include "zapfs.usesTls" $role }}
            - name: ZAPFS_CA_FILE
              value: /run/zapfs/tls/ca.crt
            {{- end }}
            {{- include "zapfs.extraEnv" $role | nindent 12 }}
          {{- with .Values.declaredState.secret }}
          envFrom:
            - secretRef:
                name: {{ . }}
          {{- end }}
          volumeMounts:
            - name: declared-state
              mountPath: /run/zapfs/state
              readOnly: true
            {{- include "zapfs.mounts" $role | nindent 12 }}
      volumes:
        - name: declared-state
          projected:
            defaultMode: 0440
            sources:
              - configMap:
                  name: {{ $name }}-state
              {{- with .Values.declaredState.secret }}
              - secret:
                  name: {{ . }}
              {{- end }}
        {{- include "zapfs.volumes" $role | nindent 8 }}
{{- end }}
