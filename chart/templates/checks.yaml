{{- /* Rejects what would install without an error and then never become ready. */}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,30}[a-z0-9])?$" .Release.Name) }}
  {{- fail "the release's name must begin with a letter, and have at most 32 letters, digits and hyphens" }}
{{- end }}

{{- /* The claims outlast the release, so they also show the number of members before a reinstallation. */}}
{{- $claims := list }}
{{- range until 5 }}
  {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $.Release.Name .) }}
    {{- $claims = append $claims . }}
  {{- end }}
{{- end }}
{{- $found := or (has 3 $claims) (has 4 $claims) | ternary 5 (len $claims) }}
{{- if and (ge $found 3) (ne $found (int .Values.members)) }}
  {{- fail (printf "the number of members cannot change: the volumes belong to a cluster of %d, so set members=%d" $found $found) }}
{{- end }}
