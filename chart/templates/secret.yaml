{{- if not .Values.existingSecret }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace .Release.Name }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "tiercast.metadata" (list . "") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep  # as the volumes are kept
data:
  members: {{ dig "data" "members" (randAlphaNum 64 | b64enc) $stored | quote }}
{{- end }}
