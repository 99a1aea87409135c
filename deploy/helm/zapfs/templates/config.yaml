{{- include "zapfs.check" . -}}
{{- include "zapfs.checkChanges" . -}}
{{- $current := list }}
{{- range ternary (list "zapfs" "jobs") (list "zapfs" "manager" "internal" "jobs") (eq .Values.mode "server") }}
{{- $current = append $current (include "zapfs.configMap" (list $ .)) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "zapfs.metadata" (list $ (last $current) "settings") | nindent 2 }}
data:
  {{- include "zapfs.configData" (list $ .) | nindent 2 }}
{{- end }}
{{- /* A rollout can take hours, and a pod that it has not reached must still be able to restart. */}}
{{- range $name, $data := and .Release.IsUpgrade (include "zapfs.mountedSettings" . | fromJson) | default dict }}
{{- /* The chart of 0.2.0 wrote some secrets to its ConfigMap, which must not stay. */}}
{{- $moved := include "zapfs.movedSettings" $ | fromYaml | keys | join "|" }}
{{- if not (or (has $name $current) (regexMatch (printf "(?m)^(%s) = " $moved) (get $data "zapfs.toml"))) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "zapfs.metadata" (list $ $name "settings") | nindent 2 }}
data: {{ toJson $data }}
{{- end }}
{{- end }}
{{- with include "zapfs.secretSettings" . }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "zapfs.metadata" (list $ (printf "%s-settings" (include "zapfs.fullname" $)) "settings") | nindent 2 }}
type: Opaque
data:
  {{- trim . | nindent 2 }}
{{- end }}
{{- if not .Values.serviceAccount.existing }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "zapfs.metadata" (list . (include "zapfs.fullname" .) "pods") | nindent 2 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
