# One release is one cluster, or one witness. docs/operate/kubernetes.md explains the steps.

image:
  repository: flotilla # built from deploy/Dockerfile
  tag: ""              # default: the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: []

cluster:
  id: 1                # 1 to 255, different in every linked cluster
  name: main
  datacenter: main

clusterDomain: cluster.local

# The address on which every port listens. Pods with only IPv6 need "::".
listenHost: 0.0.0.0

# Text of a topology file that names this cluster and its peers. Empty: no peers.
topology: ""

# In each role:
# - tlsSecret names the Secret with ca.pem and each pod's <role>-<pod>.pem and <role>-<pod>.key.
#   The default is <release>-<role>-tls.
# - config is TOML that is merged into the generated configuration file.
# - storage.size can only grow, by the steps of docs/operate/kubernetes.md#grow-volumes.
node:
  replicas: 3
  tlsSecret: ""
  config: ""
  # A Secret with the key `password`, for the user `default`. Empty: clients need no password.
  passwordSecret: ""
  # `api: 8001` adds the HTTP API. Without TLS, list the service's names as `api.hosts` in `config`.
  # `sentinel: 26379` adds the Sentinel port, which needs an image of 0.4.0 or later. The next
  # port is then the nodes' `sentinel_replica_port`.
  # `forwarding: 6390` adds a port that reads locally and forwards writes to the home. Set it in
  # every region. It needs an image of 0.5.0 or later.
  ports: {resp: 6379, clusterResp: 6380, rpc: 7500, http: 7501}
  storage: {size: 20Gi, className: ""}
  # A node derives its caches from the memory limit.
  resources:
    requests: {cpu: "1", memory: 4Gi}
    limits: {memory: 4Gi}
  # Two pods of a role never share a value of this node label. Empty: no rule.
  spreadBy: kubernetes.io/hostname
  nodeSelector: {}
  tolerations: []
  # Images before 0.3.0 need /ready.
  readinessPath: /serving
  # The Service at which clients reach any ready node.
  service: {type: ClusterIP, annotations: {}}
  # A Service for each pod, for Sentinel and cluster clients outside the pod network. Empty type:
  # none. Set passwordSecret first. `addresses` are the host:port pairs of the Services' plain
  # ports, by pod ordinal. All clients are given these hosts, and the other ports keep their
  # numbers, so use the type LoadBalancer.
  external: {type: "", annotations: {}, addresses: []}

# A pod that replaces outdated nodes, each once `flotilla member ok-to-stop` agrees. It has a Role
# for this release's nodes, runs where PD may run, and needs an image of 0.2.0 or later with bash
# and openssl, as deploy/Dockerfile builds it. Without it, or with pd.bootstrap.replicas below 3,
# Kubernetes replaces the nodes, even while another one is down. Turn it on, unless a script needs
# `kubectl rollout status` for the nodes, which then fails.
updater:
  enabled: false
  resources:
    requests: {cpu: 20m, memory: 64Mi}

pd:
  replicas: 1          # more need etcdEndpoints
  etcdEndpoints: []
  tlsSecret: ""
  config: ""
  # The dashboard's host names, besides those of its Service. Empty: it answers to any name, which
  # allows DNS rebinding. [localhost] is enough for `kubectl port-forward`.
  httpHosts: []
  # What PD creates once `nodes` nodes are up. These apply only to a new cluster.
  bootstrap: {nodes: 3, replicas: 3, partitions: 1, databases: 16}
  ports: {rpc: 7400, http: 7401}
  storage: {size: 1Gi, className: ""}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  spreadBy: kubernetes.io/hostname
  nodeSelector: {}
  tolerations: []
  # A Service for each pod, at which other clusters reach it. Empty type: none.
  external: {type: "", annotations: {}}

syncer:
  replicas: 0          # 2 for a linked cluster
  tlsSecret: ""
  config: ""
  ports: {rpc: 7600, link: 7601, http: 7602}
  storage: {size: 1Gi, className: ""}
  resources:
    requests: {cpu: 500m, memory: 1536Mi}
  spreadBy: kubernetes.io/hostname
  nodeSelector: {}
  tolerations: []
  # `addresses` are the host:port pairs of these Services, by pod ordinal.
  external: {type: "", annotations: {}, addresses: []}

# With `enabled`, the release is a witness for automatic failover and has no cluster.
witness:
  enabled: false
  id: 0                # as in the topology file: 1 to 255, and no cluster's id
  name: witness        # likewise. The Secret holds ca.pem, pd-<name>.pem and pd-<name>.key.
  tlsSecret: ""
  config: ""
  ports: {rpc: 7700, http: 7701}
  storage: {size: 1Gi, className: ""}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []
  # The Service at which the nodes and PDs of all clusters reach it. Empty type: none.
  external: {type: "", annotations: {}}

# A pod with `flotilla backup --follow` for each name. Without `out`, it writes to its own volume.
#   main: {out: s3://backups/main, options: [--keep=7d], envSecret: s3-keys}
archivers: {}

# A pod with `flotilla export --follow` for each name. It writes to /var/lib/flotilla/data.
#   orders: {options: [--namespace=orders], storage: {existingClaim: analytics}}
exporters: {}

# An idle pod for `kubectl exec`, in which the command line finds the cluster.
tools:
  enabled: false

# Defaults of the three kinds of pods above. Each pod can set these keys too.
client:
  # The Secret with ca.pem, client-tools.pem and client-tools.key. Default: <release>-client-tls.
  tlsSecret: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  envSecret: ""
  serviceAccountName: "" # for --s3-role
  storage: {size: 20Gi, className: "", existingClaim: ""}
  resources:
    requests: {cpu: 100m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []

# For the Prometheus Operator. `labels` are those by which your Prometheus selects monitors.
podMonitor: {enabled: false, labels: {}}
