{{- if eq .Values.mode "cluster" }}
{{- $name := printf "%s-gateway" (include "zapfs.fullname" .) }}
{{- $any := include "zapfs.any" . }}
{{- $isReplicated := include "zapfs.isReplicated" . }}
{{- $role := dict "root" . "component" "gateway" "values" .Values.gateways "apart" (ternary list (list "kubernetes.io/hostname") (not (empty .Values.allowSharedNodes)))
  "database" (not $isReplicated)
  "secrets" (include "zapfs.requiredSecrets" . | fromYaml).gateway "listeners" (list "s3" "operations") }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "zapfs.metadata" (list . $name "gateway") | nindent 2 }}
spec:
  replicas: {{ .Values.gateways.replicas }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels:
      {{- include "zapfs.pods" (list . "gateway") | nindent 6 }}
  template:
    metadata:
      {{- include "zapfs.podMetadata" $role | nindent 6 }}
    spec:
      {{- include "zapfs.servingPodSpec" $role | nindent 6 }}
      initContainers:
        # The first new pod updates the tables, while the old ones serve. Those that come at once take turns.
        - name: migrate
          {{- include "zapfs.container" $role | nindent 10 }}
          # It waits for the database: Kubernetes would delay each further attempt, by up to five minutes.
          command:
            - sh
            - -c
            - trap 'exit 1' TERM; until zapfs migrate; do code=$?; [ $code = 1 ] || exit $code; sleep 5; done
          env:
            - name: ZAPFS_DATA_DIR
              value: /data/migrate
            {{- if $isReplicated }}
            - name: CREDENTIALS_DIRECTORY
              value: /run/zapfs/secrets
            {{- include "zapfs.membersUrl" . | nindent 12 }}
            {{- else }}
            - name: ZAPFS_METADATA_URL
              valueFrom:
                secretKeyRef:
                  name: {{ .Values.database.existing | default (include "zapfs.secret" .) }}
                  key: {{ .Values.database.migrateKey }}
            {{- end }}
            {{- /* Settings of a gateway are left out: they may refer to variables that only its container has. */}}
            {{- range .Values.gateways.extraEnv }}
            {{- if not (hasPrefix "ZAPFS_" .name) }}
            {{- toYaml (list .) | nindent 12 }}
            {{- end }}
            {{- end }}
          volumeMounts:
            {{- include "zapfs.mounts" (set (omit $role) "init" true) | nindent 12 }}
      containers:
        - name: gateway
          {{- include "zapfs.container" $role | nindent 10 }}
          args: [metadata]
          env:
            - name: ZAPFS_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- include "zapfs.env" $role | nindent 12 }}
            {{- include "zapfs.zoneEnv" . | nindent 12 }}
            - name: ZAPFS_DATA_DIR
              value: /data/metadata
            {{- if $isReplicated }}
            {{- include "zapfs.membersUrl" . | nindent 12 }}
            {{- end }}
            - name: ZAPFS_MANAGERS
              value: {{ include "zapfs.managers" . }}
            - name: ZAPFS_S3_BIND
              value: "{{ $any }}:8082"
            - name: ZAPFS_OPS_BIND
              value: "{{ $any }}:8085"
            - name: ZAPFS_ADVERTISE
              value: "{{ ternary "[$(POD_IP)]" "$(POD_IP)" .Values.ipv6 }}:8082"
            {{- include "zapfs.extraEnv" $role | nindent 12 }}
          ports:
            - {name: s3, containerPort: 8082}
            - {name: operations, containerPort: 8085}
          {{- include "zapfs.leave" . | nindent 10 }}
          {{- include "zapfs.probes" (dict "root" . "listener" "operations" "port" "operations" "minutes" 10) | nindent 10 }}
          volumeMounts:
            - name: data
              mountPath: /data
            {{- include "zapfs.mounts" $role | nindent 12 }}
      volumes:
        - name: data
          {{- with (.Values.backup | default dict).scratch }}
          ephemeral:
            volumeClaimTemplate:
              spec:
                {{- (include "zapfs.claim" (list "data" .) | fromYamlArray | first).spec | toYaml | nindent 16 }}
          {{- else }}
          emptyDir: {}
          {{- end }}
        {{- include "zapfs.volumes" $role | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "zapfs.metadata" (list . $name "gateway") | nindent 2 }}
spec:
  selector:
    {{- include "zapfs.pods" (list . "gateway") | nindent 4 }}
  ports:
    - {name: operations, port: 8085, targetPort: operations}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "zapfs.metadata" (list . $name "gateway") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "zapfs.pods" (list . "gateway") | nindent 6 }}
{{- end }}
