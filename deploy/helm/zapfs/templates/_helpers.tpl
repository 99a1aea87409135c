{{- define "zapfs.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- if contains $name .Release.Name -}}
{{- .Release.Name | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 40 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Labels by which everything of a release is found. */}}
{{- define "zapfs.selector" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The tag without its digest, in a form that is valid as a label. */}}
{{- define "zapfs.version" -}}
{{- .Values.image.tag | default .Chart.AppVersion | splitList "@" | first | trunc 63 | trimAll "-_." -}}
{{- end -}}

{{- define "zapfs.labels" -}}
{{ include "zapfs.selector" . }}
app.kubernetes.io/version: {{ include "zapfs.version" . | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* Metadata of an object: (list $ NAME COMPONENT). */}}
{{- define "zapfs.metadata" -}}
{{- $ := index . 0 -}}
name: {{ index . 1 }}
labels:
  {{- include "zapfs.labels" $ | nindent 2 }}
  app.kubernetes.io/component: {{ index . 2 }}
{{- end -}}

{{/* Labels that select the pods of a component: (list $ COMPONENT). */}}
{{- define "zapfs.pods" -}}
{{ include "zapfs.selector" (index . 0) }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end -}}

{{/* (list $ TAG), where TAG may be empty. */}}
{{- define "zapfs.image" -}}
{{- $ := index . 0 -}}
{{- printf "%s:%s" $.Values.image.repository (coalesce (index . 1) $.Values.image.tag $.Chart.AppVersion) -}}
{{- end -}}

{{/* The DNS name behind a Service: (list $ SERVICE). It has all dots, so it takes one look-up. */}}
{{- define "zapfs.host" -}}
{{- $ := index . 0 -}}
{{- printf "%s.%s.svc.%s" (index . 1) $.Release.Namespace $.Values.clusterDomain -}}
{{- end -}}

{{- define "zapfs.any" -}}
{{- ternary "[::]" "0.0.0.0" .Values.ipv6 -}}
{{- end -}}

{{/* Control addresses of all managers, in the order of their pods. */}}
{{- define "zapfs.managers" -}}
{{- $service := printf "%s-manager" (include "zapfs.fullname" .) -}}
{{- $host := include "zapfs.host" (list . $service) -}}
{{- $addresses := list -}}
{{- range $number := until (int .Values.managers.replicas) -}}
{{- $addresses = append $addresses (printf "%s-%d.%s:8050" $service $number $host) -}}
{{- end -}}
{{- join "," $addresses -}}
{{- end -}}

{{/* Where zapfs admin finds the managers. */}}
{{- define "zapfs.adminUrl" -}}
{{- $scheme := include "zapfs.scheme" (list . "admin") | lower -}}
{{- printf "%s://%s:8060" $scheme (include "zapfs.host" (list . (printf "%s-admin" (include "zapfs.fullname" .)))) -}}
{{- end -}}

{{- define "zapfs.tlsSecret" -}}
{{- if or .Values.tls.secret .Values.tls.certManager.enabled -}}
{{- .Values.tls.secret | default (printf "%s-tls" (include "zapfs.fullname" .)) -}}
{{- end -}}
{{- end -}}

{{/* HTTP or HTTPS, as a listener speaks: (list $ s3|admin|operations). */}}
{{- define "zapfs.scheme" -}}
{{- $ := index . 0 -}}
{{- if and (include "zapfs.tlsSecret" $) (has (index . 1) $.Values.tls.listeners) -}}HTTPS{{- else -}}HTTP{{- end -}}
{{- end -}}

{{- define "zapfs.secret" -}}
{{- .Values.secrets.existing | default (printf "%s-secrets" (include "zapfs.fullname" .)) -}}
{{- end -}}

{{/* One volume claim template: (list NAME storage). */}}
{{- define "zapfs.claim" -}}
{{- $storage := index . 1 -}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata:
    name: {{ index . 0 }}
  spec:
    accessModes: [ReadWriteOnce]
    {{- with $storage.class }}
    storageClassName: {{ . }}
    {{- end }}
    resources:
      requests:
        storage: {{ $storage.size }}
{{- end -}}
