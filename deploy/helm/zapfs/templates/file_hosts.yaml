{{- if eq .Values.mode "cluster" }}
{{- $service := printf "%s-file" (include "zapfs.fullname" .) }}
{{- $any := include "zapfs.any" . }}
{{- $devices := list }}
{{- range until (int .Values.fileHosts.devices) }}
{{- $devices = append $devices (printf "/disks/%d/zapfs" .) }}
{{- end }}
{{- $role := dict "root" . "component" "file" "values" .Values.fileHosts "apart" (list "kubernetes.io/hostname" (ternary "topology.kubernetes.io/zone" "" .Values.fileHosts.zones))
  "exclusive" true "secrets" (include "zapfs.requiredSecrets" . | fromYaml).file "listeners" (list "operations") }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "zapfs.metadata" (list . $service "file") | nindent 2 }}
spec:
  serviceName: {{ $service }}
  replicas: {{ .Values.fileHosts.replicas }}
  podManagementPolicy: Parallel
  {{- if include "zapfs.predatesCatchUp" (include "zapfs.version" .) }}
  # This release is Ready before it has caught up.
  minReadySeconds: 30
  {{- end }}
  selector:
    matchLabels:
      {{- include "zapfs.pods" (list . "file") | nindent 6 }}
  template:
    metadata:
      {{- include "zapfs.podMetadata" $role | nindent 6 }}
    spec:
      {{- include "zapfs.servingPodSpec" $role | nindent 6 }}
      containers:
        - name: file
          {{- include "zapfs.container" $role | nindent 10 }}
          args: [file]
          env:
            - name: ZAPFS_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- include "zapfs.env" $role | nindent 12 }}
            - name: ZAPFS_DATA_DIR
              value: /data/file
            - name: ZAPFS_DEVICES
              value: {{ join "," $devices }}
            {{- include "zapfs.zoneEnv" . | nindent 12 }}
            - name: ZAPFS_MANAGERS
              value: {{ include "zapfs.managers" . }}
            - name: ZAPFS_BLOB_BIND
              value: "{{ $any }}:8081"
            - name: ZAPFS_OPS_BIND
              value: "{{ $any }}:8085"
            - name: ZAPFS_ADVERTISE
              value: $(ZAPFS_NODE_ID).{{ include "zapfs.host" (list . $service) }}:8081
            {{- include "zapfs.extraEnv" $role | nindent 12 }}
          ports:
            - {name: blobs, containerPort: 8081}
            - {name: operations, containerPort: 8085}
          # The index of a device that was cut off may have to be made again.
          {{- include "zapfs.probes" (dict "root" . "listener" "operations" "port" "operations" "minutes" 60 "caughtUp" true) | nindent 10 }}
          volumeMounts:
            - name: data
              mountPath: /data
            {{- range $number, $path := $devices }}
            - name: disk-{{ $number }}
              mountPath: /disks/{{ $number }}
            {{- end }}
            {{- include "zapfs.mounts" $role | nindent 12 }}
      volumes:
        # Only a copy of what the managers know. Kubernetes mounts every disk or starts no pod, so no record of them is
        # needed. A new disk becomes a new device: see replace_devices.
        - name: data
          emptyDir: {}
        {{- include "zapfs.volumes" $role | nindent 8 }}
  volumeClaimTemplates:
    {{- range $number, $path := $devices }}
    {{- include "zapfs.claim" (list (printf "disk-%d" $number) $.Values.fileHosts.storage) | nindent 4 }}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "zapfs.metadata" (list . $service "file") | nindent 2 }}
spec:
  clusterIP: None
  # A host serves while it catches up.
  publishNotReadyAddresses: true
  selector:
    {{- include "zapfs.pods" (list . "file") | nindent 4 }}
  ports:
    - {name: blobs, port: 8081, targetPort: blobs}
    - {name: operations, port: 8085, targetPort: operations}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "zapfs.metadata" (list . $service "file") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "zapfs.pods" (list . "file") | nindent 6 }}
{{- end }}
