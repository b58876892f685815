# One release is one cluster. docs/operate/kubernetes.md explains the steps.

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

# Text of a topology file that names this cluster and its peers. Empty: no peers.
topology: ""

# In each role:
# - tlsSecret names the Secret with ca.pem and each pod's <role>-<pod>.pem and <role>-<pod>.key.
#   The default is <release>-<role>-tls.
# - config is TOML that is merged into the generated configuration file.
node:
  replicas: 3
  tlsSecret: ""
  config: ""
  # A Secret with the key `password`, for the user `default`. Empty: clients need no password.
  passwordSecret: ""
  # `api: 8001` adds the HTTP API. Without TLS, list the service's names as `api.hosts` in `config`.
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
  # The Service at which clients reach any ready node.
  service: {type: ClusterIP, annotations: {}}

pd:
  replicas: 1          # more need etcdEndpoints
  etcdEndpoints: []
  tlsSecret: ""
  config: ""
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
