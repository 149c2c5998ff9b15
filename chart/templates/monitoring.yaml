{{- define "tiercast.endpoint" -}}
port: https
scheme: https
authorization:
  credentials: {name: {{ quote .Values.monitoring.tokenSecret }}, key: token}
tlsConfig:
  serverName: {{ quote .Release.Name }}  # the certificates do not cover the addresses of the pods
  ca:
    configMap: {name: {{ .Release.Name }}-client, key: TIERCAST_CA}
{{- end }}

{{- if .Values.monitoring.tokenSecret }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "tiercast.metadata" (list . "") | nindent 2 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "tiercast.selector" . | nindent 6 }}
  endpoints:
    - {{- include "tiercast.endpoint" . | nindent 6 }}
    - {{- include "tiercast.endpoint" . | nindent 6 }}
      relabelings:  # a member has the name of its pod
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: __param_server}
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
        - {targetLabel: job, replacement: tiercast-servers}
{{- end }}
