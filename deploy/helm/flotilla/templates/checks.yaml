{{- with .Values }}
{{- if or (lt (int .cluster.id) 1) (gt (int .cluster.id) 255) }}
{{- fail "cluster.id must be 1 to 255" }}
{{- end }}
{{- if (.witness).enabled }}
{{- if or (lt (int .witness.id) 1) (gt (int .witness.id) 255) }}
{{- fail "witness.id must be 1 to 255" }}
{{- end }}
{{- if or .archivers .exporters (.tools).enabled .topology }}
{{- fail "a witness is a release of its own, without topology, archivers, exporters or tools" }}
{{- end }}
{{- end }}
{{- if lt (int .pd.replicas) 1 }}
{{- fail "pd.replicas must be at least 1" }}
{{- end }}
{{- if and (gt (int .pd.replicas) 1) (not .pd.etcdEndpoints) }}
{{- fail "several PDs need pd.etcdEndpoints: with embedded stores, each would run a cluster of its own" }}
{{- end }}
{{- if lt (int .node.replicas) (int .pd.bootstrap.replicas) }}
{{- fail "node.replicas is below pd.bootstrap.replicas" }}
{{- end }}
{{- if and $.Release.IsInstall (lt (int .node.replicas) (int .pd.bootstrap.nodes)) }}
{{- fail "node.replicas is below pd.bootstrap.nodes, so PD would wait forever" }}
{{- end }}
{{- if or .pd.ports.sentinel .syncer.ports.sentinel ((.witness).ports).sentinel }}
{{- fail "only nodes have a Sentinel port: set node.ports.sentinel" }}
{{- end }}
{{- $sentinel := default 0 .node.ports.sentinel }}
{{- if ne (toString $sentinel) "0" }}
{{- if or (lt (int $sentinel) 1024) (gt (int $sentinel) 65534) }}
{{- fail "node.ports.sentinel must be 1024 to 65534, or 0 for none" }}
{{- end }}
{{- range $name, $port := omit .node.ports "sentinel" }}
{{- if eq (int $port) (int $sentinel) }}
{{- fail (printf "node.ports.sentinel and node.ports.%s are both %d" $name (int $port)) }}
{{- end }}
{{- end }}
{{- range $name, $port := omit .node.ports "sentinel" }}
{{- if eq (int $port) (int (add1 $sentinel)) }}
{{- fail (printf "node.ports.%s is the port after node.ports.sentinel, which serves reads from replicas" $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- if or .pd.ports.forwarding .syncer.ports.forwarding ((.witness).ports).forwarding }}
{{- fail "only nodes have a forwarding port: set node.ports.forwarding" }}
{{- end }}
{{- $forwarding := default 0 .node.ports.forwarding }}
{{- if ne (toString $forwarding) "0" }}
{{- if or (lt (int $forwarding) 1024) (gt (int $forwarding) 65535) }}
{{- fail "node.ports.forwarding must be 1024 to 65535, or 0 for none" }}
{{- end }}
{{- range $name, $port := omit .node.ports "forwarding" }}
{{- if eq (int $port) (int $forwarding) }}
{{- fail (printf "node.ports.forwarding and node.ports.%s are both %d" $name (int $port)) }}
{{- end }}
{{- end }}
{{- end }}
{{- if not (regexMatch `^([0-9]+(\.[0-9]+){3}|\[?([0-9a-fA-F]*:){2,7}[0-9a-fA-F]*\]?)$` (toString (default "::" .listenHost))) }}
{{- fail "listenHost must be an IP address without a port, such as 0.0.0.0 or ::" }}
{{- end }}
{{- with (.node.external).addresses }}
{{- range . }}
{{- if not (regexMatch `^([-.\w]+|\[[0-9a-fA-F:]+\]):[0-9]+$` (toString .)) }}
{{- fail (printf "node.external.addresses: %v is not host:port" .) }}
{{- end }}
{{- end }}
{{- if ne (len .) (len (uniq .)) }}
{{- fail "node.external.addresses names an address twice: each node needs its own" }}
{{- end }}
{{- if ((fromToml $.Values.node.config).advertise).resp }}
{{- fail "advertise.resp in node.config would replace node.external.addresses: remove it" }}
{{- end }}
{{- end }}
{{- if and .syncer.external.addresses (lt (len .syncer.external.addresses) (int .syncer.replicas)) }}
{{- fail "syncer.external.addresses needs one address for each syncer" }}
{{- end }}
{{- end }}
{{- include "flotilla.checkVolumes" . }}
