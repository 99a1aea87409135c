{{- if eq .Values.mode "cluster" }}
{{- $name := printf "%s-manager" (include "zapfs.fullname" .) }}
{{- $any := include "zapfs.any" . }}
{{- $role := dict "root" . "component" "manager" "values" .Values.managers "apart" (list "kubernetes.io/hostname")
  "exclusive" true "secrets" (include "zapfs.requiredSecrets" . | fromYaml).manager "listeners" (list "admin") }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "zapfs.metadata" (list . $name "manager") | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.managers.replicas }}
  # Together: a majority is needed before any of them is ready. Updates still go one by one.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "zapfs.pods" (list . "manager") | nindent 6 }}
  template:
    metadata:
      {{- include "zapfs.podMetadata" $role | nindent 6 }}
    spec:
      {{- include "zapfs.servingPodSpec" $role | nindent 6 }}
      containers:
        - name: manager
          {{- include "zapfs.container" $role | nindent 10 }}
          command: [python3, /etc/zapfs/start_manager.py, $(POD_NAME), {{ include "zapfs.managers" . | quote }}]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- include "zapfs.env" $role | nindent 12 }}
            {{- include "zapfs.zoneEnv" . | nindent 12 }}
            - name: ZAPFS_DATA_DIR
              value: /data/manager
            - name: ZAPFS_RAFT_DIR
              value: /data/raft
            - name: ZAPFS_GRPC_BIND
              value: "{{ $any }}:8050"
            - name: ZAPFS_RAFT_BIND
              value: "{{ $any }}:8051"
            - name: ZAPFS_ADMIN_BIND
              value: "{{ $any }}:8060"
            - name: ZAPFS_ADVERTISE
              value: $(POD_NAME).{{ include "zapfs.host" (list . $name) }}:8050
            {{- include "zapfs.extraEnv" $role | nindent 12 }}
          ports:
            - {name: control, containerPort: 8050}
            - {name: raft, containerPort: 8051}
            - {name: admin, containerPort: 8060}
          {{- include "zapfs.probes" (dict "root" . "listener" "admin" "port" "admin" "minutes" 10 "caughtUp" true) | nindent 10 }}
          volumeMounts:
            - name: data
              mountPath: /data
            {{- include "zapfs.mounts" $role | nindent 12 }}
      volumes:
        {{- include "zapfs.volumes" $role | nindent 8 }}
  volumeClaimTemplates:
    {{- include "zapfs.claim" (list "data" .Values.managers.storage) | nindent 4 }}
---
# Names of the single managers, also before they are ready: they have to find each other for that.
apiVersion: v1
kind: Service
metadata:
  {{- include "zapfs.metadata" (list . $name "manager") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "zapfs.pods" (list . "manager") | nindent 4 }}
  ports:
    - {name: control, port: 8050, targetPort: control}
    - {name: raft, port: 8051, targetPort: raft}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "zapfs.metadata" (list . $name "manager") | nindent 2 }}
spec:
  maxUnavailable: {{ max 1 (div (sub .Values.managers.replicas 1) 2) }}
  selector:
    matchLabels:
      {{- include "zapfs.pods" (list . "manager") | nindent 6 }}
{{- end }}
