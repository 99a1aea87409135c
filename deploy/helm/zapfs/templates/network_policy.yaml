{{- if .Values.networkPolicy.enabled }}
{{- $server := eq .Values.mode "server" }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "zapfs.metadata" (list . (include "zapfs.fullname" .) "network") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "zapfs.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "zapfs.selector" . | nindent 14 }}
    {{- with .Values.networkPolicy.operationsFrom }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports:
        - port: admin
        - port: operations
    {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "zapfs.metadata" (list . (printf "%s-s3" (include "zapfs.fullname" .)) "network") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "zapfs.pods" (list . (ternary "server" "gateway" $server)) | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: s3
      {{- with .Values.networkPolicy.s3From }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
