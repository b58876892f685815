{{/* Each template takes a dict with `root`, `role` and, where it concerns one pod, `ordinal`. */}}

{{- define "flotilla.name" -}}
{{ .root.Release.Name }}-{{ .role }}
{{- end }}

{{/* The number of pods. A release runs either one witness or a cluster. */}}
{{- define "flotilla.replicas" -}}
{{- if (.root.Values.witness).enabled }}{{ ternary 1 0 (eq .role "witness") }}
{{- else if ne .role "witness" }}{{ int (get .root.Values .role).replicas }}
{{- else }}0{{ end }}
{{- end }}

{{/* Not empty if the updater replaces the nodes. Takes the root. With fewer than three replicas,
`ok-to-stop` never says yes. After `--reuse-values`, the key `updater` may be missing. */}}
{{- define "flotilla.hasUpdater" -}}
{{- $isOff := ne (toString (.Values.updater).enabled) "true" }}
{{- if not (or $isOff (.Values.witness).enabled (lt (int .Values.pd.bootstrap.replicas) 3)) }}true{{ end }}
{{- end }}

{{/* The label `cluster` of the metrics. Takes the root. */}}
{{- define "flotilla.cluster" -}}
{{ if (.Values.witness).enabled }}{{ .Values.witness.name }}{{ else }}{{ .Values.cluster.name }}{{ end }}
{{- end }}

{{- define "flotilla.selector" -}}
app.kubernetes.io/name: flotilla
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
app.kubernetes.io/component: {{ .role }}
{{- end }}

{{- define "flotilla.host" -}}
{{- $set := include "flotilla.name" . -}}
{{ $set }}-{{ .ordinal }}.{{ $set }}.{{ .root.Release.Namespace }}.svc.{{ .root.Values.clusterDomain }}
{{- end }}

{{/* The configuration file of one pod. */}}
{{- define "flotilla.config" -}}
{{- $all := .root.Values }}
{{- $values := get $all .role }}
{{- $pod := printf "%s-%d" (include "flotilla.name" .) .ordinal }}
{{- $host := include "flotilla.host" . }}
{{- $bind := default "0.0.0.0" $all.listenHost | toString | trimAll "[]" }}
{{- if contains ":" $bind }}{{ $bind = printf "[%s]" $bind }}{{ end }}
{{- $listen := dict }}
{{- $advertise := dict }}
{{- range $name, $port := omit $values.ports "sentinel" "forwarding" }}
  {{- $_ := set $listen (snakecase $name) (printf "%s:%d" $bind (int $port)) }}
  {{- $_ := set $advertise (snakecase $name) (printf "%s:%d" $host (int $port)) }}
{{- end }}
{{- $own := printf "/etc/flotilla/tls/%s-%s" .role $pod }}
{{- if eq .role "witness" }}
  {{- $own = print "/etc/flotilla/tls/pd-" $values.name }}
{{- end }}
{{- $tls := dict "ca" "/etc/flotilla/tls/ca.pem" "cert" (print $own ".pem") "key" (print $own ".key") }}
{{- /* The volume's root may hold lost+found, and a data directory must start empty. */}}
{{- $config := dict "name" $pod "cluster" (int $all.cluster.id) "dir" "/var/lib/flotilla/data" "listen" $listen "tls" $tls }}
{{- if eq .role "witness" }}
  {{- $config = omit $config "cluster" }}
  {{- $_ := set $config "id" (int $values.id) }}
  {{- $_ := set $config "name" (toString $values.name) }}
{{- else if eq .role "pd" }}
  {{- $_ := set $config "cluster_name" (toString $all.cluster.name) }}
  {{- $_ := set $config "advertise" $advertise.rpc }}
  {{- $bootstrap := dict "colocated" (eq (int $values.bootstrap.partitions) 1) }}
  {{- range $key, $value := $values.bootstrap }}
    {{- /* Helm reads every number of a values file as a float. */}}
    {{- $_ := set $bootstrap $key (ternary (int $value) $value (kindIs "float64" $value)) }}
  {{- end }}
  {{- $_ := set $config "bootstrap" $bootstrap }}
  {{- if $values.httpHosts }}
    {{- $set := include "flotilla.name" . }}
    {{- $short := print $set "." .root.Release.Namespace }}
    {{- $own := list $set $short (print $short ".svc") (print $short ".svc." $all.clusterDomain) }}
    {{- $_ := set $config "http_hosts" (concat $own (toStrings $values.httpHosts)) }}
  {{- end }}
  {{- if $values.etcdEndpoints }}
    {{- $_ := set $config "store" (dict "etcd" (dict "endpoints" $values.etcdEndpoints)) }}
  {{- end }}
  {{- if $all.topology }}
    {{- $_ := set $config "topology" "/etc/flotilla/config/topology.toml" }}
  {{- end }}
{{- else }}
  {{- $pds := list }}
  {{- range $ordinal := until (int $all.pd.replicas) }}
    {{- $pd := include "flotilla.host" (dict "root" $.root "role" "pd" "ordinal" $ordinal) }}
    {{- $pds = append $pds (printf "%s:%d" $pd (int $all.pd.ports.rpc)) }}
  {{- end }}
  {{- if and (eq .role "syncer") $values.external.addresses }}
    {{- $_ := set $advertise "link" (index $values.external.addresses .ordinal) }}
  {{- end }}
  {{- if and (eq .role "node") ($values.external).addresses }}
    {{- if lt (len $values.external.addresses) (int $values.replicas) }}
      {{- fail "node.external.addresses needs one address for each node" }}
    {{- end }}
    {{- $address := toString (index $values.external.addresses .ordinal) }}
    {{- $outside := regexReplaceAll ":[0-9]+$" $address "" }}
    {{- $_ := set $advertise "resp" $address }}
    {{- $_ := set $advertise "cluster_resp" (printf "%s:%d" $outside (int $values.ports.clusterResp)) }}
  {{- end }}
  {{- $_ := set $config "pd" $pds }}
  {{- $_ := set $config "datacenter" (toString $all.cluster.datacenter) }}
  {{- $_ := set $config "advertise" (omit $advertise "api") }}
  {{- with int $values.ports.sentinel }}
    {{- $_ := set $config "sentinel_port" . }}
    {{- $_ := set $config "sentinel_replica_port" (add1 .) }}
  {{- end }}
  {{- with int $values.ports.forwarding }}
    {{- $_ := set $config "forwarding_port" . }}
  {{- end }}
  {{- if $values.passwordSecret }}
    {{- $_ := set $config "requirepass_file" "/etc/flotilla/password/password" }}
  {{- end }}
{{- end }}
{{- $extra := fromToml $values.config }}
{{- if $extra.Error }}
  {{- fail (printf "%s.config is not TOML: %s" .role $extra.Error) }}
{{- end }}
{{- mustMergeOverwrite $config $extra | toToml }}
{{- end }}
