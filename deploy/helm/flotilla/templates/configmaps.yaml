{{- range $role := list "pd" "node" "syncer" "witness" }}
{{- $of := dict "root" $ "role" $role }}
{{- with int (include "flotilla.replicas" $of) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "flotilla.name" $of }}
  labels: {{- include "flotilla.selector" $of | nindent 4 }}
data:
  {{- range $ordinal := until . }}
  {{ include "flotilla.name" $of }}-{{ $ordinal }}.toml: {{ include "flotilla.config" (dict "root" $ "role" $role "ordinal" $ordinal) | toJson }}
  {{- end }}
  {{- if and (eq $role "pd") $.Values.topology }}
  topology.toml: {{ toJson $.Values.topology }}
  {{- end }}
{{- end }}
{{- end }}
