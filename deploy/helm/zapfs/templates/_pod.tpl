{{/*
The parts that all pods and containers have in common. Each template takes a dict:
- root, component, and values (of the role)
- secrets: keys of the main Secret that this role may read; absent if the pod does not run ZapFS
- listeners: its listeners that may use TLS
- apart: node labels over whose values its pods must be spread evenly; over the others they are where possible
- exclusive: its pods are failure domains, so each needs its own node
- check: the pod checks this role's settings before an upgrade; the name of the ConfigMap and Secret that have them
- init: the container is an init container, which lacks the variables that a subPathExpr may name
*/}}

{{- define "zapfs.podLabels" -}}
{{ include "zapfs.pods" (list .root .component) }}
{{- with .values.podLabels }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* The name of a ConfigMap changes with its settings. That of the Secret with moved settings does not. */}}
{{- define "zapfs.podMetadata" -}}
{{- $annotations := deepCopy (.values.podAnnotations | default dict) -}}
{{- if and (has .component (list "server" "manager" "gateway")) (include "zapfs.secretSettings" .root) -}}
{{- $checksum := include "zapfs.secretSettings" .root | sha256sum | trunc 16 -}}
{{- $annotations = merge $annotations (dict "checksum/settings" $checksum) -}}
{{- end -}}
labels:
  {{- include "zapfs.podLabels" . | nindent 2 }}
{{- with $annotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Values of the Jobs and the test pod: those of the managers or the server. Takes the root. */}}
{{- define "zapfs.jobValues" -}}
{{- include "zapfs.helperValues" (ternary .Values.server .Values.managers (eq .Values.mode "server")) -}}
{{- end -}}

{{/*
Values of a helper pod, as YAML; takes those of a role, so that a quota, taint or policy that admits one admits both. Rules
about other pods are left out: they could exclude every node. So is what works only in the role's own pods: claims, which
may be attachable to one node only, mounts of its data volume, and references to its variables.
*/}}
{{- define "zapfs.helperValues" -}}
{{- $role := . -}}
{{- $volumes := dict -}}
{{- range $role.extraVolumes -}}
{{- if not .persistentVolumeClaim }}{{ $_ := set $volumes .name . }}{{ end -}}
{{- end -}}
{{- $own := dict "affinity" (pick ($role.affinity | default dict) "nodeAffinity") "extraVolumes" list "extraVolumeMounts" list "extraEnv" list -}}
{{- range $volumes -}}
{{- $_ := set $own "extraVolumes" (append $own.extraVolumes .) -}}
{{- end -}}
{{- range $role.extraVolumeMounts -}}
{{- if and (hasKey $volumes .name) (not .subPathExpr) }}{{ $_ := set $own "extraVolumeMounts" (append $own.extraVolumeMounts .) }}{{ end -}}
{{- end -}}
{{- range $role.extraEnv -}}
{{- if not (contains "$(" (toString .value)) }}{{ $_ := set $own "extraEnv" (append $own.extraEnv .) }}{{ end -}}
{{- end -}}
{{- merge $own (omit $role "tag" "affinity" "extraVolumes" "extraVolumeMounts" "extraEnv") | toYaml -}}
{{- end -}}

{{/* Without service links: Kubernetes would set ZAPFS_PORT and others, which are no settings. */}}
{{- define "zapfs.podSpec" -}}
{{- $account := .root.Values.serviceAccount.existing | default (include "zapfs.fullname" .root) -}}
{{- /* The upgrade may be about to create the chart's account. */ -}}
{{- if and .check (not .root.Values.serviceAccount.existing) -}}
{{- if not (lookup "v1" "ServiceAccount" .root.Release.Namespace $account) }}{{ $account = "default" }}{{ end -}}
{{- end -}}
serviceAccountName: {{ $account }}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .root.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
{{- with .values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
securityContext:
  {{- toYaml (.podSecurityContext | default .root.Values.podSecurityContext) | nindent 2 }}
{{- include "zapfs.placement" . }}
{{- end -}}

{{/* Requests get their time, then the processes 15 s, after the 5 s in which the pod leaves the Service. */}}
{{- define "zapfs.servingPodSpec" -}}
{{ include "zapfs.podSpec" . }}
terminationGracePeriodSeconds: {{ add .root.Values.shutdownTimeoutSeconds 20 }}
{{- end -}}

{{- define "zapfs.container" -}}
image: {{ .values.image | default (include "zapfs.image" (list .root .values.tag)) }}
imagePullPolicy: {{ .root.Values.image.pullPolicy }}
securityContext:
  {{- toYaml .root.Values.securityContext | nindent 2 }}
{{- with .values.resources }}
resources:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "zapfs.extraEnv" -}}
{{- with .values.extraEnv }}{{ toYaml . }}{{ end -}}
{{- end -}}

{{/* Copies are spread across zones, so the node's name as the zone spreads them across nodes where pods share one. */}}
{{- define "zapfs.zoneEnv" -}}
{{- if .Values.fileHosts.zones -}}
- name: ZAPFS_ZONE
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- else if and .Values.allowSharedNodes (not (include "zapfs.isOldImage" .)) -}}
- name: ZAPFS_ZONE
  valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
{{- end -}}
{{- end -}}

{{/* The variables of the image come before the file of settings, so those that it sets are set here too. */}}
{{- define "zapfs.env" -}}
{{- $root := .root -}}
- name: ZAPFS_CONFIG
  value: /etc/zapfs/{{ include "zapfs.settingsFile" .component }}.toml
- name: CREDENTIALS_DIRECTORY
  value: /run/zapfs/secrets
- name: ZAPFS_SHUTDOWN_TIMEOUT_S
  value: {{ $root.Values.shutdownTimeoutSeconds | quote }}
{{- if include "zapfs.usesTls" . }}
- name: ZAPFS_TLS_CERTIFICATES
  value: /run/zapfs/tls/tls.crt
- name: ZAPFS_TLS_KEYS
  value: /run/zapfs/tls/tls.key
- name: ZAPFS_TLS_LISTENERS
  value: {{ join "," $root.Values.tls.listeners }}
{{- end }}
{{- end -}}

{{- define "zapfs.usesTls" -}}
{{- range .listeners -}}
{{- if eq (include "zapfs.scheme" (list $.root .)) "HTTPS" -}}yes{{- end -}}
{{- end -}}
{{- end -}}

{{- define "zapfs.mounts" -}}
- name: tmp
  mountPath: /tmp
- name: secrets
  mountPath: /run/zapfs/secrets
  readOnly: true
{{- if .secrets }}
- name: settings
  mountPath: /etc/zapfs
  readOnly: true
{{- end }}
{{- if include "zapfs.usesTls" . }}
- name: tls
  mountPath: /run/zapfs/tls
  readOnly: true
{{- end }}
{{- range .values.extraVolumeMounts }}
{{- if not (and $.init .subPathExpr) }}
{{ toYaml (list .) }}
{{- end }}
{{- end }}
{{- end -}}

{{/* A source of a projected volume. The key exists only while the cluster secret is being rotated. */}}
{{- define "zapfs.secondarySecret" -}}
- secret:
    name: {{ include "zapfs.secret" . }}
    optional: true
    items:
      - {key: cluster_secret_secondary, path: cluster_secret_secondary}
{{- end -}}

{{- define "zapfs.volumes" -}}
{{- $secret := include "zapfs.secret" .root -}}
- name: tmp
  emptyDir: {}
{{- if .secrets }}
- name: settings
  configMap:
    name: {{ .check | default (include "zapfs.configMap" (list .root (include "zapfs.settingsFile" .component))) }}
- name: secrets
  projected:
    defaultMode: 0440
    sources:
      - secret:
          name: {{ $secret }}
          items:
            {{- range .secrets }}
            - {key: {{ . }}, path: {{ . }}}
            {{- end }}
      - secret:
          name: {{ $secret }}
          optional: true
          items:
            - {key: metrics_token, path: metrics_token}
      {{- if has "cluster_secret" .secrets }}
      {{- include "zapfs.secondarySecret" .root | nindent 6 }}
      {{- end }}
      {{- if .database }}
      - secret:
          name: {{ .root.Values.database.existing | default $secret }}
          items:
            - {key: metadata_url, path: metadata_url}
      {{- end }}
      {{- $given := include "zapfs.secretSettings" .root | fromYaml }}
      {{- range $name, $readers := include "zapfs.optionalSecrets" . | fromYaml }}
      {{- if has $.component $readers }}
      - secret:
          {{- if hasKey $given $name }}
          name: {{ $.check | default (printf "%s-settings" (include "zapfs.fullname" $.root)) }}
          {{- else }}
          name: {{ $.root.Values.secrets.more | default $secret }}
          optional: true
          {{- end }}
          items:
            - {key: {{ $name }}, path: {{ $name }}}
      {{- end }}
      {{- end }}
{{- end }}
{{- if include "zapfs.usesTls" . }}
- name: tls
  secret:
    secretName: {{ include "zapfs.tlsSecret" .root }}
    defaultMode: 0440
{{- end }}
{{- with .values.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* Probes: (dict root listener port minutes), `minutes` for the start. With `caughtUp`, a pod is Ready only when it has
its data, so that budgets and rollouts wait for it. Releases before 0.5.0 ignore the query. */}}
{{- define "zapfs.probes" -}}
{{- $scheme := include "zapfs.scheme" (list .root .listener) -}}
startupProbe:
  httpGet: {path: /health, port: {{ .port }}, scheme: {{ $scheme }}}
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: {{ mul .minutes 12 }}
readinessProbe:
  httpGet: {path: {{ ternary "/ready?caught-up" "/ready" (hasKey . "caughtUp") | quote }}, port: {{ .port }}, scheme: {{ $scheme }}}
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 2
livenessProbe:
  httpGet: {path: /health, port: {{ .port }}, scheme: {{ $scheme }}}
  periodSeconds: 20
  timeoutSeconds: 10
  failureThreshold: 6
{{- end -}}

{{/* New connections go to other pods within seconds; until then this one accepts them. */}}
{{- define "zapfs.leave" -}}
lifecycle:
  preStop:
    exec:
      command: [sleep, "5"]
{{- end -}}
