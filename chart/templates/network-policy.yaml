{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "tiercast.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "tiercast.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:  # the members reach each other on every port
        - podSelector:
            matchLabels:
              {{- include "tiercast.selector" . | nindent 14 }}
    - from:
        - namespaceSelector:
            matchExpressions:
              - {key: kubernetes.io/metadata.name, operator: In, values: {{ include "tiercast.namespaces" . }}}
        - namespaceSelector:
            matchLabels: {tiercast-client: "true"}
        {{- range .Values.networkPolicy.extraClients }}
        - {{ toJson . }}
        {{- end }}
      ports:
        - {port: 8443}
        - {port: 7401}
        - {port: 2379}
{{- end }}
