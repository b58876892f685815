{{/*
Growing volumes. Kubernetes forbids changes to volumeClaimTemplates, so the operator deletes the
StatefulSet without its pods, and an upgrade creates it again. Without a cluster, as in
`helm template`, `lookup` finds nothing, and these templates do nothing.
*/}}

{{/* The bytes of a Kubernetes quantity, or nothing if it is not one. */}}
{{- define "flotilla.bytes" -}}
{{- $units := dict "" 1 "n" 1e-9 "u" 1e-6 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 }}
{{- $binary := 1 }}
{{- range list "Ki" "Mi" "Gi" "Ti" "Pi" "Ei" }}
  {{- $binary = mul $binary 1024 }}
  {{- $_ := set $units . $binary }}
{{- end }}
{{- $text := toString . | trim }}
{{- $number := regexFind `^\+?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][-+]?[0-9]+)?` $text }}
{{- $unit := trimPrefix $number $text }}
{{- if and $number (hasKey $units $unit) }}{{ mulf $number (get $units $unit) | ceil | int64 }}{{ end }}
{{- end }}

{{/* Refuses new sizes, which the API server would only do after Helm has changed other objects.
It names all such StatefulSets at once. Takes the root. */}}
{{- define "flotilla.checkVolumes" -}}
{{- $problems := list }}
{{- range $file := list "statefulsets.yaml" "clients.yaml" }}
{{- range include (print $.Template.BasePath "/" $file) $ | splitList "\n---\n" }}
  {{- $set := fromYaml . }}
  {{- if ($set.spec).volumeClaimTemplates }}
    {{- $name := $set.metadata.name }}
    {{- $live := lookup "apps/v1" "StatefulSet" $.Release.Namespace $name }}
    {{- if ($live.metadata).deletionTimestamp }}
      {{- /* Helm would update it and report success, and the pods would be left without one. */}}
      {{- $problems = append $problems (printf "The StatefulSet %s is still being deleted: try again when it is gone." $name) }}
    {{- else if ($live.spec).volumeClaimTemplates }}
      {{- $old := (first $live.spec.volumeClaimTemplates).spec.resources.requests.storage }}
      {{- $new := (first $set.spec.volumeClaimTemplates).spec.resources.requests.storage }}
      {{- $oldBytes := include "flotilla.bytes" $old | int64 }}
      {{- $newBytes := include "flotilla.bytes" $new | int64 }}
      {{- if not $newBytes }}
        {{- $problems = append $problems (printf "The storage.size of %s is %q, which is not a size such as %s." $name (toString $new) $old) }}
      {{- else if lt $newBytes $oldBytes }}
        {{- $problems = append $problems (printf "The volumes of %s cannot shrink from %s to %s: set its storage.size to %s." $name $old $new $old) }}
      {{- else if gt $newBytes $oldBytes }}
        {{- $problems = append $problems (printf "An upgrade alone cannot grow the volumes of %s from %s to %s: first patch its claims, then run `kubectl delete statefulset %s --namespace %s --cascade=orphan`." $name $old $new $name $.Release.Namespace) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
{{- with $problems }}
  {{- fail (print (join " " .) " Nothing was changed. See docs/operate/kubernetes.md#grow-volumes") }}
{{- end }}
{{- end }}

{{/*
The time of the last `kubectl rollout restart`, if the chart must keep it. That command annotates
the pod template, so a StatefulSet that is created again without the annotation would restart the
pods that it adopts. From then on the annotation is Helm's, and omitting it would restart them too.
The StatefulSet's own annotation flotilla/restartedAt records that, until the next such command
takes it back. Takes a dict with `root`, `role` and `replicas`.
*/}}
{{- define "flotilla.restartedAt" -}}
{{- if .root.Release.IsUpgrade }}
  {{- $key := "kubectl.kubernetes.io/restartedAt" }}
  {{- $name := include "flotilla.name" . }}
  {{- $namespace := .root.Release.Namespace }}
  {{- with lookup "apps/v1" "StatefulSet" $namespace $name }}
    {{- $kept := dig "metadata" "annotations" "flotilla/restartedAt" "" . }}
    {{- if eq $kept (dig "spec" "template" "metadata" "annotations" $key "" .) }}{{ $kept }}{{ end }}
  {{- else }}
    {{- $times := list "" }}
    {{- range until .replicas }}
      {{- $pod := lookup "v1" "Pod" $namespace (printf "%s-%d" $name .) }}
      {{- $times = append $times (dig "metadata" "annotations" $key "" $pod) }}
    {{- end }}
    {{- sortAlpha $times | last }}
  {{- end }}
{{- end }}
{{- end }}
