{{/*
Defaults that differ between new and existing releases. An upgrade never converts the database and never switches TLS.

`helm template` and Argo CD cannot look at the cluster, and report every run as an install. They get the defaults of an
existing release, because those of a new one would interrupt a running cluster.
*/}}

{{/* Not empty if the image is of a release that has neither TLS between nodes nor database members. */}}
{{- define "zapfs.isOldImage" -}}
{{- if regexMatch "^v?0\\.[12]\\." (include "zapfs.version" .) }}yes{{ end -}}
{{- end -}}

{{/* Not empty if a tag is of a release that neither reports whether it has caught up nor replaces devices. */}}
{{- define "zapfs.predatesCatchUp" -}}
{{- if regexMatch "^v?0\\.[1-4]\\." . }}yes{{ end -}}
{{- end -}}

{{/* Not empty if an object that a lookup does not find is really absent. Only a cluster returns an empty list. */}}
{{- define "zapfs.seesCluster" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}yes{{ end -}}
{{- end -}}

{{/* The number of database pods that the release has or had; empty if none is known. Claims outlive an uninstall. */}}
{{- define "zapfs.installedMembers" -}}
{{- $name := printf "%s-database" (include "zapfs.fullname" .) -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- if $installed -}}
{{- ternary 1 3 (eq (first $installed.spec.template.spec.containers).name "mariadb") -}}
{{- else if lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-1" $name) -}}
3
{{- else if lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name) -}}
1
{{- end -}}
{{- end -}}

{{/* 1 or 3; empty if the chart runs no database. */}}
{{- define "zapfs.databaseMembers" -}}
{{- if and (eq .Values.mode "cluster") (not .Values.database.existing) -}}
{{- $isNew := and (include "zapfs.seesCluster" .) (not (include "zapfs.isOldImage" .)) -}}
{{- coalesce .Values.database.members (include "zapfs.installedMembers" .) (ternary 1 3 (empty $isNew)) -}}
{{- end -}}
{{- end -}}

{{/* Not empty if the chart runs a replicated database. */}}
{{- define "zapfs.isReplicated" -}}
{{- if eq (include "zapfs.databaseMembers" .) "3" }}yes{{ end -}}
{{- end -}}

{{/* A value of node_tls as off, prefer or require. YAML reads an unquoted `off` as false. */}}
{{- define "zapfs.tlsMode" -}}
{{- $word := toString . | lower -}}
{{- get (dict "false" "off" "no" "off" "0" "off" "true" "require" "yes" "require" "on" "require" "1" "require") $word | default $word -}}
{{- end -}}

{{/* The data of the ConfigMaps with settings that the release's pods use now, by name, as JSON. */}}
{{- define "zapfs.mountedSettings" -}}
{{- $found := dict -}}
{{- $selector := include "zapfs.selector" . | fromYaml -}}
{{- range $pod := get (lookup "v1" "Pod" .Release.Namespace "") "items" | default list -}}
{{- $labels := $pod.metadata.labels | default dict -}}
{{- $isOwn := deepEqual $selector (pick $labels "app.kubernetes.io/name" "app.kubernetes.io/instance") -}}
{{- if and $isOwn (has (get $labels "app.kubernetes.io/component") (list "server" "manager" "file" "gateway")) -}}
{{- $name := include "zapfs.settingsVolume" $pod.spec -}}
{{- if and $name (not (hasKey $found $name)) -}}
{{- with lookup "v1" "ConfigMap" $.Release.Namespace $name }}{{ $_ := set $found $name .data }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $found -}}
{{- end -}}

{{/* The name of the ConfigMap with the settings of a pod; takes its spec. */}}
{{- define "zapfs.settingsVolume" -}}
{{- range .volumes }}{{ if eq .name "settings" }}{{ .configMap.name }}{{ end }}{{ end -}}
{{- end -}}

{{/* node_tls of the installed cluster; empty if there is none. Any role may have been deleted to change its volumes. */}}
{{- define "zapfs.installedNodeTls" -}}
{{- $name := include "zapfs.fullname" . -}}
{{- $installed := or (lookup "apps/v1" "Deployment" .Release.Namespace (print $name "-gateway"))
  (lookup "apps/v1" "StatefulSet" .Release.Namespace (print $name "-manager"))
  (lookup "apps/v1" "StatefulSet" .Release.Namespace (print $name "-file")) -}}
{{- with $installed -}}
{{- with lookup "v1" "ConfigMap" $.Release.Namespace (include "zapfs.settingsVolume" .spec.template.spec) -}}
{{- $settings := coalesce (get .data "zapfs.toml") (get .data "manager.toml") (get .data "internal.toml") "#" -}}
{{- regexFind "(?m)^node_tls = .*" $settings | trimPrefix "node_tls = " | trimAll "\"" | default "off" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "zapfs.nodeTls" -}}
{{- $settings := .Values.settings | default dict -}}
{{- if hasKey $settings "node_tls" -}}
{{- include "zapfs.tlsMode" $settings.node_tls -}}
{{- else -}}
{{- $isNew := and (eq .Values.mode "cluster") (include "zapfs.seesCluster" .) (not (include "zapfs.isOldImage" .)) -}}
{{- include "zapfs.installedNodeTls" . | default (ternary "off" "require" (empty $isNew)) -}}
{{- end -}}
{{- end -}}

{{/* Changes that would interrupt the installed release. */}}
{{- define "zapfs.checkChanges" -}}
{{- $before := include "zapfs.installedNodeTls" . -}}
{{- $after := include "zapfs.nodeTls" . -}}
{{- if not (has $after (list "off" "prefer" "require")) -}}
{{- fail "settings.node_tls: must be off, prefer or require" -}}
{{- end -}}
{{- if and (eq .Values.mode "cluster") $before (ne $before $after) (not (has "prefer" (list $before $after))) -}}
{{- fail (printf "settings.node_tls: pods with %s cannot exchange data with pods with %s; upgrade with prefer first" $before $after) -}}
{{- end -}}
{{- if and (eq (include "zapfs.databaseMembers" .) "1") (eq (include "zapfs.installedMembers" .) "3") -}}
{{- fail "database.members: this release has three members, which cannot be converted to a single server; set it to 3" -}}
{{- end -}}
{{- if and (include "zapfs.isReplicated" .) (include "zapfs.isOldImage" .) -}}
{{- fail "database.members: gateways of release 0.2.0 and earlier cannot use three members; finish the upgrade first" -}}
{{- end -}}
{{- end -}}
