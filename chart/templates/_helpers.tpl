{{/* Selects the members. Kubernetes does not allow changing a StatefulSet's selector. */}}
{{- define "tiercast.selector" -}}
app.kubernetes.io/name: {{ .Release.Name | quote }}
{{- end }}

{{- define "tiercast.labels" -}}
app.kubernetes.io/part-of: tiercast
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The metadata of an object in the release's namespace. The argument is a list of the root and a suffix for the name. */}}
{{- define "tiercast.metadata" -}}
{{- $root := first . -}}
name: {{ print $root.Release.Name (last .) | quote }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "tiercast.labels" $root | nindent 2 }}
{{- end }}

{{/* The scopes of each service account by NAMESPACE/NAME, as JSON. */}}
{{- define "tiercast.serviceAccounts" -}}
{{- $accounts := dict }}
{{- range $name, $scopes := .Values.apps }}
  {{- if $scopes }}
    {{- $full := contains "/" $name | ternary $name (print $.Release.Namespace "/" $name) }}
    {{- $_ := set $accounts $full (concat (get $accounts $full | default list) $scopes) }}
  {{- end }}
{{- end }}
{{- if .Values.backup.passphraseSecret }}
  {{- $_ := set $accounts (print .Release.Namespace "/" .Release.Name "-backup") (list "backup") }}
{{- end }}
{{- toJson $accounts }}
{{- end }}

{{/* The release's namespace and those of the applications, as JSON. */}}
{{- define "tiercast.namespaces" -}}
{{- $namespaces := list .Release.Namespace }}
{{- range include "tiercast.serviceAccounts" . | fromJson | keys }}
  {{- $namespaces = append $namespaces (splitList "/" . | first) }}
{{- end }}
{{- $namespaces | uniq | sortAlpha | toJson }}
{{- end }}

{{/* What all pods share. It meets the restricted Pod Security level. */}}
{{- define "tiercast.pod" -}}
enableServiceLinks: false  # their variables would begin with TIERCAST_
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "tiercast.container" -}}
image: {{ required "set `image` to the image that you have built; the project publishes none" .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "tiercast.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ .size }}}
{{- end }}
