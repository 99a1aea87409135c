# docs/reference/kubernetes.md describes all values.

# `cluster` runs managers, file hosts and gateways. `server` runs a single pod
mode: cluster
# Settings for all pods, by their names in docs/reference/settings.md: `{region: eu-1, s3_domain: s3.example.com}`
# Without an Ingress, set public_s3_url to the S3 address that the web console should use in shared links
# node_tls is `require` in a new release and unchanged in an existing one. With Argo CD or `helm template`, set it here
settings: {}
# Allow two managers, two file hosts or two database members to run on one node. The loss of that node can then lose
# data. With null, this is allowed only in an existing release whose pods already share nodes
allowSharedNodes: null
# Time for running requests to finish when a pod stops, in seconds
shutdownTimeoutSeconds: 30

declaredState:
  # Content of a file for `zapfs admin apply`, applied after each install and upgrade: `--set-file declaredState.file=state.toml`
  file: ""
  # Existing Secret whose keys the file can name as environment variables or as files
  secret: ""

image:
  # Image name, without the tag
  repository: zapfs
  # Image tag, as TAG or TAG@sha256:DIGEST. If empty, the chart's version is used
  tag: ""
  # `Always`, `IfNotPresent` or `Never`
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials
  pullSecrets: []

secrets:
  # An existing Secret with the keys listed in docs/reference/kubernetes.md. If empty, the first install creates one
  existing: ""
  # A second Secret with optional secret settings: backup_secret_key, ldap_bind_password, oidc_client_secret,
  # iam_master_keys_decrypt_only
  more: ""

# Scheduled backups of the server or cluster, including its objects
backup:
  # URL of a bucket on another S3 server, or remote:NAME/BUCKET. If empty, there are no scheduled backups
  to: ""
  # Access key for a URL. Its secret key is backup_secret_key in the Secret named by secrets.more
  accessKey: ""
  # Copy no object data
  metadataOnly: false
  # Time between backups
  intervalSeconds: 86400
  # Prepare for `zapfs backup restore`: create no declared state, and keep the server of mode `server` stopped
  restoring: false
  # A volume for each gateway's copy of the database, as {size: 100Gi, class: fast}. If empty, the node's disk is used
  scratch: {}

server:
  storage:
    # Size of each volume
    size: 100Gi
    # StorageClass of the volumes. If empty, the default class is used
    class: ""
  # Resource requests and limits
  resources:
    requests: {cpu: 200m, memory: 512Mi}
  # Node labels that the pods require
  nodeSelector: {}
  # Tolerations for node taints
  tolerations: []
  # Replaces the chart's even spread across nodes and zones. Managers and file hosts still get one node each
  affinity: {}
  # Name of a PriorityClass
  priorityClassName: ""
  # Additional pod annotations
  podAnnotations: {}
  # Additional pod labels
  podLabels: {}
  # Additional environment variables
  extraEnv: []
  # Additional volumes
  extraVolumes: []
  # Mounts for the additional volumes
  extraVolumeMounts: []

# The Job that adds devices and the test pod use the managers' placement and resources
managers:
  # Number of managers: 1, 3 or 5
  replicas: 3
  # Overrides `image.tag` for the managers, for the first step of an upgrade
  tag: ""
  storage:
    size: 5Gi
    class: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

fileHosts:
  # Number of file hosts
  replicas: 3
  # Number of volumes per file host
  devices: 1
  # Spread copies across the nodes' zones (label `topology.kubernetes.io/zone`). Requires Kubernetes 1.35
  zones: false
  # Add the devices of new file hosts to the cluster
  addDevices: true
  # Profile of new objects: a number of copies, or DATA+PARITY such as `2+2` (see docs/reference/cluster.md). If empty, the
  # cluster keeps its profile, which by default depends on the number of file hosts
  redundancy: ""
  storage:
    size: 100Gi
    class: ""
  resources:
    requests: {cpu: 200m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

gateways:
  # Number of gateways
  replicas: 2
  resources:
    requests: {cpu: 200m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

database:
  # An existing Secret with the key metadata_url: `mysql://USER:PASSWORD@HOST:PORT/NAME`. If empty, the chart runs
  # the database
  existing: ""
  # Key in that Secret with the URL for `zapfs migrate`. Set it if the user in metadata_url cannot alter tables
  migrateKey: metadata_url
  # Verify the certificates of the three members. With Argo CD or `helm template`, set it to false during a conversion
  verify: true
  # 3 for a replicated database, or 1 for a single MariaDB. With null, a new release gets 3 and an existing one keeps its
  # number. Argo CD and `helm template` get 1. Setting 3 converts a single MariaDB: read docs/reference/kubernetes.md first
  members: null
  # Image of the members. If empty, it is image.repository with the suffix `-database`, and image.tag
  memberImage: ""
  # Size of each member's buffer pool
  memory: 256MiB
  # Image of a single MariaDB
  image: docker.io/library/mariadb:11.8
  # Separate backups of the database alone, which backup.to includes. They also work with `existing`
  backup:
    # URL of a bucket on another S3 server, or remote:NAME/BUCKET. If empty, there are no scheduled backups
    to: ""
    # Time between backups
    intervalSeconds: 21600
    # Number of most recent backups to keep
    keep: 4
    # Number of days for which the last backup of each day is kept
    keepDays: 7
  storage:
    size: 20Gi
    class: ""
  resources:
    requests: {cpu: 200m, memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  # Overrides fields of podSecurityContext. MariaDB's user and group IDs are 999, unless podSecurityContext unsets them
  podSecurityContext: {}

service:
  # Type of the S3 Service: `ClusterIP`, `NodePort` or `LoadBalancer`
  type: ClusterIP
  # Node port, for the type NodePort
  nodePort: null
  # Annotations of the Service
  annotations: {}
  # Labels of the Service
  labels: {}

ingress:
  # Create an Ingress for S3
  enabled: false
  # Name of the IngressClass
  className: ""
  # Host names of the S3 endpoint: `[s3.example.com, "*.s3.example.com"]`
  hosts: []
  # Secret with the certificate for those names. If empty, the Ingress does not use TLS
  tlsSecret: ""
  # These disable the size limit and buffering of ingress-nginx. For Traefik, see docs/reference/kubernetes.md
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
    nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-read-timeout: "300"
    nginx.ingress.kubernetes.io/proxy-send-timeout: "300"

consoleIngress:
  # Create an Ingress for the web console. It does not publish the admin API. Also set networkPolicy.consoleFrom
  enabled: false
  # Name of the IngressClass
  className: ""
  # Host name of the console. It must not be a host name of S3
  host: ""
  # Serve the console below this path: with `/storage`, at /storage/console/
  path: ""
  # Secret with the certificate for that name. It is required
  tlsSecret: ""
  # Addresses or networks of the ingress controller: `[10.42.0.0/16]`. They are required
  trustedProxies: []
  # These let uploads and the session cookie pass through ingress-nginx
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
    nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-buffer-size: 16k
    nginx.ingress.kubernetes.io/proxy-busy-buffers-size: 16k
    nginx.ingress.kubernetes.io/proxy-read-timeout: "300"
    nginx.ingress.kubernetes.io/proxy-send-timeout: "300"

tls:
  # Secret of type `kubernetes.io/tls`, to terminate TLS in the pods. If empty, the pods do not use TLS
  secret: ""
  # Listeners that use TLS: `s3`, `admin`, `operations` (health checks and metrics)
  listeners: [s3]
  certManager:
    # Have cert-manager create that Secret, for the names of the Services and the Ingress
    enabled: false
    issuer:
      # Name of the issuer that signs the certificate
      name: ""
      # `Issuer` or `ClusterIssuer`
      kind: ClusterIssuer
    # Include the Service names, which public issuers reject. With null, they are included unless the issuer's name
    # contains letsencrypt
    serviceNames: null
    # Additional names in the certificate
    hosts: []

serviceMonitor:
  # Create a ServiceMonitor for the Prometheus operator
  enabled: false
  # Scrape interval
  interval: 30s
  # Labels by which Prometheus selects the ServiceMonitor
  labels: {}

networkPolicy:
  # Block outside access to all ports except S3
  enabled: true
  # NetworkPolicyPeers that can reach S3. If empty, all peers can. With settings.trusted_proxies, list only the proxy
  s3From: []
  # NetworkPolicyPeers that select the ingress controller of consoleIngress. They can reach the admin port
  consoleFrom: []
  # NetworkPolicyPeers that can also reach the admin API, the web console and the metrics
  operationsFrom:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}

serviceAccount:
  # An existing ServiceAccount. If empty, the chart creates one. Its token is never mounted in pods
  existing: ""
  # Annotations of the ServiceAccount that the chart creates
  annotations: {}

# Security context of the pods
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# Security context of the containers
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# Ignored by this chart; a parent chart can use it as the condition of its dependency
enabled: true
# Replaces `zapfs` in the names of all resources
nameOverride: ""
# Replaces the full name prefix, including the release name
fullnameOverride: ""
# DNS domain of the Kubernetes cluster
clusterDomain: cluster.local
# Listen on IPv6 addresses instead of IPv4
ipv6: false
