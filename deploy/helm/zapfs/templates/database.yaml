{{- if include "zapfs.databaseMembers" . }}
{{- $isReplicated := include "zapfs.isReplicated" . }}
{{- $name := printf "%s-database" (include "zapfs.fullname" .) }}
{{- /* The image's user is 999. Where the other pods leave an id to the platform, as on OpenShift, this one does too. */}}
{{- $context := deepCopy (.Values.podSecurityContext | default dict) }}
{{- range list "runAsUser" "runAsGroup" "fsGroup" }}
{{- if not (kindIs "invalid" (index $context .)) }}
{{- $_ := set $context . 999 }}
{{- end }}
{{- end }}
{{- $context = mergeOverwrite $context (.Values.database.podSecurityContext | default dict) }}
{{- $role := dict "root" . "component" "database" "values" .Values.database "podSecurityContext" $context }}
{{- if $isReplicated }}
{{- $role = merge $role (dict "apart" (list "kubernetes.io/hostname") "exclusive" true) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "zapfs.metadata" (list . $name "database") | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ include "zapfs.databaseMembers" . }}
  # After a stop of all members, none becomes ready until others have started. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "zapfs.pods" (list . "database") | nindent 6 }}
  template:
    metadata:
      {{- include "zapfs.podMetadata" $role | nindent 6 }}
    spec:
      {{- include "zapfs.podSpec" $role | nindent 6 }}
      terminationGracePeriodSeconds: 120
      containers:
        {{- if $isReplicated }}
        - {{ include "zapfs.memberContainer" $role | indent 10 | trim }}
        {{- else }}
        - name: mariadb
          {{- include "zapfs.container" $role | nindent 10 }}
          # What gateways insist on (docs/reference/database.md), and connections for 15 of their workers' pools.
          args:
            - --innodb-flush-log-at-trx-commit=1
            - --max-allowed-packet=64M
            - --max-connections=1000
            - --character-set-server=utf8mb4
          env:
            - {name: MARIADB_RANDOM_ROOT_PASSWORD, value: "1"}
            - {name: MARIADB_DATABASE, value: zapfs}
            - {name: MARIADB_USER, value: zapfs}
            - {name: MARIADB_PASSWORD_FILE, value: /run/zapfs/secrets/database_password}
            - {name: MARIADB_AUTO_UPGRADE, value: "1"}
            {{- include "zapfs.extraEnv" $role | nindent 12 }}
          ports:
            - {name: mysql, containerPort: 3306}
          startupProbe:
            exec: {command: [healthcheck.sh, --connect, --innodb_initialized]}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 360
          readinessProbe:
            exec: {command: [healthcheck.sh, --connect, --innodb_initialized]}
            periodSeconds: 10
            timeoutSeconds: 5
          volumeMounts:
            - {name: data, mountPath: /var/lib/mysql}
            - {name: run, mountPath: /run/mysqld}
            {{- include "zapfs.mounts" $role | nindent 12 }}
        {{- end }}
      volumes:
        {{- if $isReplicated }}
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ include "zapfs.secret" . }}
                  items:
                    - {key: cluster_secret, path: cluster_secret}
                    - {key: database_password, path: database_password}
              {{- include "zapfs.secondarySecret" . | nindent 14 }}
        {{- else }}
        - {name: run, emptyDir: {}}
        - name: secrets
          secret:
            secretName: {{ include "zapfs.secret" . }}
            defaultMode: 0440
            items:
              - {key: database_password, path: database_password}
        {{- end }}
        {{- include "zapfs.volumes" $role | nindent 8 }}
  volumeClaimTemplates:
    {{- include "zapfs.claim" (list "data" .Values.database.storage) | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "zapfs.metadata" (list . $name "database") | nindent 2 }}
spec:
  clusterIP: None
  {{- if $isReplicated }}
  # The members must find each other before they are ready.
  publishNotReadyAddresses: true
  {{- end }}
  selector:
    {{- include "zapfs.pods" (list . "database") | nindent 4 }}
  ports:
    - {name: mysql, port: 3306, targetPort: mysql}
{{- if $isReplicated }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "zapfs.metadata" (list . $name "database") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "zapfs.pods" (list . "database") | nindent 6 }}
{{- end }}
{{- end }}
