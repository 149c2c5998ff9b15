{{- $namespaces := include "tiercast.namespaces" . | fromJsonArray }}
{{- $clients := list }}
{{- range $namespaces }}
  {{- $clients = append $clients (print . "/" $.Release.Name "-client") }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "tiercast.metadata" (list . "-member") | nindent 2 }}
---
# The active coordinator reads this ConfigMap through the Kubernetes API, so a change restarts nothing.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tiercast.metadata" (list . "-settings") | nindent 2 }}
data:
  {{- $accounts := include "tiercast.serviceAccounts" . | fromJson }}
  settings.json: |
    {{- dict "audience" .Values.audience "service_accounts" $accounts "client_config_maps" $clients | toPrettyJson | nindent 4 }}
{{- range $namespace := $namespaces }}
---
# An application takes these variables with `envFrom`. The active coordinator adds TIERCAST_CA.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $.Release.Name }}-client
  namespace: {{ quote $namespace }}
  labels:
    {{- include "tiercast.labels" $ | nindent 4 }}
data:
  TIERCAST_SERVER: https://{{ $.Release.Name }}.{{ $.Release.Namespace }}.svc:8443
  TIERCAST_TOKEN_FILE: /var/run/secrets/tiercast/token
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $.Release.Name }}-member
  namespace: {{ quote $namespace }}
  labels:
    {{- include "tiercast.labels" $ | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $.Release.Name }}-client], verbs: [patch]}
  {{- if eq $namespace $.Release.Namespace }}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $.Release.Name }}-settings], verbs: [get]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $.Release.Name }}-member
  namespace: {{ quote $namespace }}
  labels:
    {{- include "tiercast.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $.Release.Name }}-member}
subjects:
  - {kind: ServiceAccount, name: {{ $.Release.Name }}-member, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
