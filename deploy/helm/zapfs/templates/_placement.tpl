{{/* Which nodes may run a pod. Takes the dict that _pod.tpl describes. */}}
{{- define "zapfs.placement" -}}
{{- with .values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- $affinity := deepCopy (.values.affinity | default dict) }}
{{- if and .exclusive (not (include "zapfs.sharesNodes" (list .root .component))) }}
{{- $key := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $rules := $affinity.podAntiAffinity | default dict }}
{{- $terms := append (get $rules $key | default list) (include "zapfs.ownNode" (list .root .component) | fromYaml) }}
{{- $_ := set $affinity "podAntiAffinity" (set $rules $key (uniq $terms)) }}
{{- end }}
{{- with $affinity }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- if and (hasKey . "apart") (not .values.affinity) }}
topologySpreadConstraints:
  {{- range $key := list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
  - topologyKey: {{ $key }}
    maxSkew: 1
    whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (has $key $.apart) }}
    nodeTaintsPolicy: Honor
    {{- if eq $.component "gateway" }}
    # The pods that a rollout is about to remove do not count.
    matchLabelKeys: [pod-template-hash]
    {{- end }}
    labelSelector:
      matchLabels:
        {{- include "zapfs.pods" (list $.root $.component) | nindent 8 }}
  {{- end }}
{{- end }}
{{- end -}}

{{/* The anti-affinity term that gives each pod of a component its own node: (list $ COMPONENT). */}}
{{- define "zapfs.ownNode" -}}
topologyKey: kubernetes.io/hostname
labelSelector:
  matchLabels:
    {{- include "zapfs.pods" . | nindent 4 }}
{{- end -}}

{{/*
Not empty if the pods of a component may share a node: (list $ COMPONENT). Unless allowSharedNodes decides, that is so only
for an installed StatefulSet without the rule whose pods are not known to be on different nodes. Adding the rule there would
leave a replaced pod Pending, perhaps with its volume on a node that it may no longer use. NOTES.txt warns.
*/}}
{{- define "zapfs.sharesNodes" -}}
{{- $ := index . 0 -}}
{{- if kindIs "bool" $.Values.allowSharedNodes -}}
{{- if $.Values.allowSharedNodes }}yes{{ end -}}
{{- else -}}
{{- $name := printf "%s-%s" (include "zapfs.fullname" $) (index . 1) -}}
{{- $installed := lookup "apps/v1" "StatefulSet" $.Release.Namespace $name -}}
{{- $terms := dig "spec" "template" "spec" "affinity" "podAntiAffinity" "requiredDuringSchedulingIgnoredDuringExecution" list $installed -}}
{{- if not (has (include "zapfs.ownNode" . | fromYaml) $terms) -}}
{{- $replicas := get (dict "manager" $.Values.managers.replicas "file" $.Values.fileHosts.replicas "database" 3) (index . 1) -}}
{{- $nodes := list -}}
{{- /* Pods outlive a StatefulSet that was deleted with --cascade=orphan. */ -}}
{{- range until (int (dig "spec" "replicas" $replicas $installed)) -}}
{{- $nodes = append $nodes (dig "spec" "nodeName" "" (lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .))) -}}
{{- end -}}
{{- $known := compact $nodes -}}
{{- if or (ne (len $known) (len (uniq $known))) (and $installed (has "" $nodes)) }}yes{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
