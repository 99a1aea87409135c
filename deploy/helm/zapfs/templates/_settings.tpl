{{/* The keys of the main Secret that each role reads. */}}
{{- define "zapfs.requiredSecrets" -}}
server: [iam_master_key, root_access_key, root_secret_key]
manager: [cluster_secret, iam_master_key, root_access_key, root_secret_key]
gateway: [cluster_secret, iam_master_key]
file: [cluster_secret]
{{- end -}}

{{/* Secret settings that are not in the main Secret, with the components that read them. */}}
{{- define "zapfs.optionalSecrets" -}}
backup_secret_key: [server, manager, gateway]
database_password_secondary: [database]
database_secret: [gateway, database]
database_secret_secondary: [gateway, database]
iam_master_keys_decrypt_only: [server, manager, gateway]
ldap_bind_password: [server, gateway]
oidc_client_secret: [server, manager]
{{- end -}}

{{/* Secrets that the chart of 0.2.0 accepted in `settings`, with their current names. They are moved to a Secret. */}}
{{- define "zapfs.movedSettings" -}}
iam_master_keys_more: iam_master_keys_decrypt_only
oidc_client_secret: oidc_client_secret
{{- end -}}

{{/* The data of that Secret, as YAML; empty if `settings` has none of them. */}}
{{- define "zapfs.secretSettings" -}}
{{- range $given, $name := include "zapfs.movedSettings" . | fromYaml }}
{{- with get ($.Values.settings | default dict) $given }}
{{ $name }}: {{ ternary (toJson .) (join "," .) (kindIs "float64" .) | b64enc }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The FILE of settings that a component reads. */}}
{{- define "zapfs.settingsFile" -}}
{{- get (dict "server" "zapfs" "gateway" "zapfs" "manager" "manager" "file" "internal") . | default "jobs" -}}
{{- end -}}

{{/* The data of the ConfigMap of a FILE, as YAML: (list $ FILE). */}}
{{- define "zapfs.configData" -}}
{{- $ := index . 0 -}}
{{ index . 1 }}.toml: |
  {{- include "zapfs.settings" . | nindent 2 }}
{{- range get (dict "manager" (list "start_manager.py") "jobs" (list "add_devices.py" "try_s3.py")) (index . 1) | default list }}
{{ . }}: |
  {{- $.Files.Get (print "files/" .) | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The name of that ConfigMap. It contains a checksum, so that a pod keeps the settings that it started with. */}}
{{- define "zapfs.configMap" -}}
{{- $purpose := get (dict "zapfs" "s3" "internal" "file") (index . 1) | default (index . 1) -}}
{{- printf "%s-%s-%s" (include "zapfs.fullname" (index . 0)) $purpose (include "zapfs.configData" . | sha256sum | trunc 10) -}}
{{- end -}}

{{/*
The settings as TOML, in which strings, numbers, booleans and lists are written as in JSON: (list $ FILE).
Only pods behind an Ingress trust a proxy. A setting that requires a secret is left out where that secret is not mounted.
Jobs run again when their settings change, so they get only what `zapfs admin` needs.
*/}}
{{- define "zapfs.settings" -}}
{{- $ := index . 0 -}}
{{- $settings := deepCopy ($.Values.settings | default dict) -}}
{{- range $name, $_ := include "zapfs.movedSettings" $ | fromYaml -}}
{{- $settings = omit $settings $name -}}
{{- end -}}
{{- /* Release 0.2.0 rejects node_tls, so the default is not written. */ -}}
{{- $settings = omit $settings "node_tls" -}}
{{- if ne (include "zapfs.nodeTls" $) "off" -}}
{{- $_ := set $settings "node_tls" (include "zapfs.nodeTls" $) -}}
{{- end -}}
{{- $backup := $.Values.database.backup | default dict -}}
{{- if and $backup.to (eq $.Values.mode "cluster") -}}
{{- range $key, $name := dict "to" "database_backup_to" "intervalSeconds" "database_backup_interval_s"
  "keep" "database_backup_keep" "keepDays" "database_backup_keep_days" -}}
{{- if not (kindIs "invalid" (index $backup $key)) }}{{ $_ := set $settings $name (index $backup $key) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $whole := $.Values.backup | default dict -}}
{{- if $whole.to -}}
{{- range $key, $name := dict "to" "server_backup_to" "intervalSeconds" "server_backup_interval_s"
  "metadataOnly" "server_backup_metadata_only" "accessKey" "backup_access_key" -}}
{{- with index $whole $key }}{{ $_ := set $settings $name . }}{{ end -}}
{{- end -}}
{{- end -}}
{{- if $whole.restoring }}{{ $settings = omit $settings "iam_seed" }}{{ end -}}
{{- if ne (index . 1) "zapfs" -}}
{{- $settings = omit $settings "trusted_proxies" "ldap_bind_dn" -}}
{{- end -}}
{{- if eq (index . 1) "internal" -}}
{{- $settings = omit $settings "backup_bucket" "database_backup_to" "server_backup_to" -}}
{{- end -}}
{{- with include "zapfs.ingressUrl" $ -}}
{{- $settings = merge $settings (dict "public_s3_url" .) -}}
{{- end -}}
{{- if and (include "zapfs.consoleUrl" $) (eq (index . 1) (ternary "zapfs" "manager" (eq $.Values.mode "server"))) -}}
{{- $_ := set $settings "public_console_url" (include "zapfs.consoleUrl" $) -}}
{{- $proxies := concat (include "zapfs.words" $settings.trusted_proxies | fromJsonArray) $.Values.consoleIngress.trustedProxies -}}
{{- $_ = set $settings "trusted_proxies" (uniq $proxies) -}}
{{- end -}}
{{- /* Pods on a busy node pause for longer than the default election timeout. */ -}}
{{- if and (eq (index . 1) "manager") (not (hasKey $settings "raft_election_ms")) -}}
{{- $_ := set $settings "raft_election_ms" 1000 -}}
{{- end -}}
{{- if and (eq (index . 1) "internal") (not (hasKey $settings "replace_devices")) (not (include "zapfs.predatesCatchUp" (include "zapfs.version" $))) -}}
{{- $_ := set $settings "replace_devices" true -}}
{{- end -}}
{{- if eq (index . 1) "jobs" }}{{ $settings = pick $settings "region" }}{{ end -}}
{{- range $name, $value := $settings }}
{{ $name }} = {{ toJson $value }}
{{- end }}
{{- end -}}

{{/* The URL of the first host of the Ingress that is not a wildcard; empty without one. */}}
{{- define "zapfs.ingressUrl" -}}
{{- $hosts := list -}}
{{- range ternary .Values.ingress.hosts list .Values.ingress.enabled -}}
{{- if not (hasPrefix "*" .) }}{{ $hosts = append $hosts . }}{{ end -}}
{{- end -}}
{{- with $hosts }}{{ ternary "http" "https" (empty $.Values.ingress.tlsSecret) }}://{{ first . }}{{ end -}}
{{- end -}}

{{/* The value of a setting that is a list or a comma-separated string, as a JSON list. */}}
{{- define "zapfs.words" -}}
{{- . | default list | join "," | nospace | splitList "," | compact | toJson -}}
{{- end -}}

{{/* public_console_url; empty without the console's Ingress. After --reuse-values, consoleIngress can be missing. */}}
{{- define "zapfs.consoleUrl" -}}
{{- with .Values.consoleIngress }}{{ if .enabled }}https://{{ .host }}{{ .path | default "" | trimSuffix "/" }}{{ end }}{{ end -}}
{{- end -}}

{{/* A page in a bucket on the console's host name could act as a signed-in user. */}}
{{- define "zapfs.checkConsole" -}}
{{- $console := .Values.consoleIngress -}}
{{- $settings := .Values.settings | default dict -}}
{{- if not $console.host -}}
{{- fail "consoleIngress.host: name the host of the console, such as console.example.com" -}}
{{- else if regexMatch "^/console(/|$)|/console/?$" ($console.path | default "") -}}
{{- fail "consoleIngress.path: the chart appends /console; remove it from the path" -}}
{{- else if not $console.tlsSecret -}}
{{- fail "consoleIngress.tlsSecret: name the Secret with the host's certificate; without TLS, secret keys would be sent unencrypted" -}}
{{- else if not $console.trustedProxies -}}
{{- fail "consoleIngress.trustedProxies: list the addresses of the ingress controller; otherwise the session cookie is not marked Secure" -}}
{{- else if and .Values.networkPolicy.enabled (not .Values.networkPolicy.consoleFrom) -}}
{{- fail "networkPolicy.consoleFrom: select the pods of the ingress controller, which otherwise cannot reach the console" -}}
{{- else if hasKey $settings "public_console_url" -}}
{{- fail "settings.public_console_url: this setting is determined by consoleIngress; remove it" -}}
{{- end -}}
{{- $s3 := append (.Values.ingress.hosts | default list) (urlParse ($settings.public_s3_url | default "")).hostname -}}
{{- range include "zapfs.words" $settings.s3_domain | fromJsonArray }}{{ $s3 = concat $s3 (list . (print "*." .)) }}{{ end -}}
{{- range $s3 -}}
{{- $name := lower . | trimSuffix "." -}}
{{- if or (eq $name $console.host) (and (hasPrefix "*." $name) (hasSuffix (trimPrefix "*" $name) $console.host)) -}}
{{- fail (printf "consoleIngress.host: S3 is served at %s, where an uploaded page could act as a signed-in user; choose another host" .) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Mistakes that a schema cannot name. */}}
{{- define "zapfs.check" -}}
{{- if include "zapfs.consoleUrl" . }}{{ include "zapfs.checkConsole" . }}{{ end -}}
{{- $own := dict
  "node_id" "the pods' names" "data_dir" "the chart" "raft_dir" "the chart" "managers" "managers.replicas"
  "devices" "fileHosts.devices" "zone" "fileHosts.zones" "bootstrap" "the chart" "join_manager" "the chart"
  "advertise" "the chart" "s3_bind" "the chart" "admin_bind" "the chart" "ops_bind" "the chart" "blob_bind" "the chart"
  "grpc_bind" "the chart" "raft_bind" "the chart" "shutdown_timeout_s" "shutdownTimeoutSeconds" "dev" "nothing in Kubernetes"
  "tls_certificates" "tls.secret" "tls_keys" "tls.secret" "tls_listeners" "tls.listeners" "root_access_key" "a Secret, see secrets.existing" -}}
{{- $moved := include "zapfs.movedSettings" . | fromYaml -}}
{{- $secret := concat (list "cluster_secret" "cluster_secret_secondary" "database_password" "database_migration_password"
  "iam_master_key" "root_secret_key" "metadata_url" "metrics_token")
  (include "zapfs.optionalSecrets" . | fromYaml | keys) (keys $moved) -}}
{{- range $name, $value := .Values.settings -}}
{{- /* A secret that is spelled as a flag, a variable or in camel case must not reach the ConfigMap either, even
with --skip-schema-validation. */ -}}
{{- $plain := regexReplaceAll "[^a-z]" (lower $name) "" | trimPrefix "zapfs" -}}
{{- $isSecret := has $plain (join " " $secret | replace "_" "" | splitList " ") -}}
{{- if hasKey $own $name -}}
{{- fail (printf "settings.%s: this setting is determined by %s; remove it" $name (get $own $name)) -}}
{{- else if and $isSecret (not (hasKey $moved $name)) -}}
{{- fail (printf "settings.%s: this is a secret, and settings are stored in a ConfigMap; use secrets.existing or secrets.more" $name) -}}
{{- else if kindIs "map" $value -}}
{{- fail (printf "settings.%s: the value must be a string, a number, true, false or a list" $name) -}}
{{- end -}}
{{- end -}}
{{- with .Values.backup -}}
{{- if and (hasPrefix "http" (.to | default "")) (not (or .accessKey ($.Values.settings | default dict).backup_access_key)) -}}
{{- fail "backup.accessKey: a URL in backup.to requires it, and backup_secret_key in the Secret named by secrets.more" -}}
{{- else if and .scratch (not .scratch.size) -}}
{{- fail "backup.scratch.size: specify the size of the volume, such as 100Gi" -}}
{{- end -}}
{{- end -}}
{{- $fragments := 0 -}}
{{- range .Values.fileHosts.redundancy | default "" | toString | splitList "+" }}{{ $fragments = add $fragments (atoi .) }}{{ end -}}
{{- $devices := mul .Values.fileHosts.replicas .Values.fileHosts.devices -}}
{{- if gt $fragments $devices -}}
{{- fail (printf "fileHosts.redundancy: %v needs %d devices, but the file hosts have %d" .Values.fileHosts.redundancy $fragments $devices) -}}
{{- else if and $fragments (not .Values.fileHosts.addDevices) -}}
{{- fail "fileHosts.redundancy: requires fileHosts.addDevices; remove it and run `zapfs admin cluster profile` instead" -}}
{{- end -}}
{{- if and .Values.ingress.enabled (not .Values.ingress.hosts) -}}
{{- fail "ingress.hosts: name at least one host, such as s3.example.com" -}}
{{- end -}}
{{- with .Values.tls -}}
{{- if and .certManager.enabled (not .certManager.issuer.name) -}}
{{- fail "tls.certManager.issuer.name: name the Issuer or ClusterIssuer that signs the certificate" -}}
{{- end -}}
{{- end -}}
{{- end -}}
