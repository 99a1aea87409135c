{{/* HOST:PORT of all members. The first may still be the single server that is being converted. */}}
{{- define "zapfs.memberAddresses" -}}
{{- $service := printf "%s-database" (include "zapfs.fullname" .) -}}
{{- $addresses := list -}}
{{- range until 3 -}}
{{- $addresses = append $addresses (printf "%s-%d.%s:3306" $service . (include "zapfs.host" (list $ $service))) -}}
{{- end -}}
{{- join "," $addresses -}}
{{- end -}}

{{/* The gateways' URL of the members. It is not in the Secret, which is immutable and may be older than a conversion. */}}
{{- define "zapfs.membersUrl" -}}
- name: DATABASE_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "zapfs.secret" . }}
      key: database_password
- name: ZAPFS_METADATA_URL
  value: mysql://zapfs:$(DATABASE_PASSWORD)@{{ include "zapfs.memberAddresses" . }}/zapfs
{{- /* Earlier releases reject the setting, and a single server has no certificate until it is converted. */}}
{{- $isOld := regexMatch "^v?0\\.[123]\\." (include "zapfs.version" .) }}
{{- if not (or (eq (toString .Values.database.verify) "false") $isOld (eq (include "zapfs.installedMembers" .) "1")) }}
- name: ZAPFS_METADATA_VERIFY_MEMBERS
  value: "true"
{{- end }}
{{- end -}}

{{/* The container of a member. Takes the dict that _pod.tpl describes. */}}
{{- define "zapfs.memberContainer" -}}
{{- $root := .root -}}
{{- $service := printf "%s-database" (include "zapfs.fullname" $root) -}}
{{- $tag := $root.Values.image.tag | splitList "@" | first | default $root.Chart.AppVersion -}}
{{- $image := .values.memberImage | default (printf "%s-database:%s" $root.Values.image.repository $tag) -}}
{{- $hasProbe := not (include "zapfs.predatesCatchUp" ($image | splitList "@" | first | splitList ":" | last)) -}}
name: member
{{ include "zapfs.container" (dict "root" $root "values" (set (omit .values) "image" $image)) }}
command: [python3, /opt/zapfs/start_database.py, /var/lib/mysql]
env:
  - name: POD_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - name: POD_IP
    valueFrom: {fieldRef: {fieldPath: status.podIP}}
  - name: CREDENTIALS_DIRECTORY
    value: /run/zapfs/secrets
  - name: ZAPFS_DATABASE_MEMBERS
    value: {{ include "zapfs.memberAddresses" $root }}
  - name: ZAPFS_ADVERTISE
    value: $(POD_NAME).{{ include "zapfs.host" (list $root $service) }}:3306
  - name: ZAPFS_DATABASE_BIND
    value: $(POD_IP)
  - name: ZAPFS_DATABASE_MEMORY
    value: {{ .values.memory | default "256MiB" | quote }}
  {{- include "zapfs.zoneEnv" $root | nindent 2 }}
  {{- if $hasProbe }}
  - name: ZAPFS_DATABASE_PROBE_BIND
    value: "{{ include "zapfs.any" $root }}:8086"
  {{- end }}
  # Only an explicit database.members converts the volume of a single server.
  - name: CONVERT_DATABASE
    value: {{ not (empty .values.members) | quote }}
  {{- include "zapfs.extraEnv" . | nindent 2 }}
ports:
  - {name: mysql, containerPort: 3306}
  {{- if $hasProbe }}
  - {name: probe, containerPort: 8086}
  {{- end }}
# No liveness probe: the supervisor restarts MariaDB itself, and a recovery or a copy can take hours.
readinessProbe:
  {{- if $hasProbe }}
  httpGet: {path: /ready, port: probe}
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 2
  {{- else }}
  exec: {command: [zapfs, database, members, --local]}
  periodSeconds: 15
  timeoutSeconds: 14
  {{- end }}
volumeMounts:
  - {name: data, mountPath: /var/lib/mysql}
  {{- include "zapfs.mounts" . | nindent 2 }}
{{- end -}}
