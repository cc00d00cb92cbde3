# One release is one region. See docs/operations/kubernetes.md, and the values of whole clusters in ../layouts.

# The name of the region, such as us-east-1. Required, and cannot be changed.
region: ""

# The other regions of the cluster, in the order in which the routers fail over to them unless router.order is set:
#
#   - name: eu-west-1
#     service: meridian.eu.svc.cluster.local    # the headless Service of that release
#     firstId: 1001                             # its node.firstId
#     count: 3                                  # its node.count
#     witness: false                            # a witness only votes; routers do not use it
otherRegions: []

# The DNS domain of this Kubernetes cluster.
clusterDomain: cluster.local
# The address on which pods listen. Use "[::]" with IPv6.
listenAddress: 0.0.0.0

# No image is published: build one, and push it to your registry.
image:
  repository: meridian
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# An existing Secret with the keys cluster.secret and data.key. The chart never writes it, and the name cannot be
# changed. Nodes find all its keys in /etc/meridian/secrets.
secretName: meridian-secrets

tls:
  # The cluster's name in its certificates, as given to `meridian cert ca`. It is the same in all regions.
  clusterName: meridian
  # An existing Secret with ca.crt, router.crt, router.key, and node-ID.crt and node-ID.key for each node.
  secretName: meridian-tls
  certManager:
    # With an issuer, such as {name: meridian-ca, kind: Issuer}, cert-manager issues the certificates instead.
    issuerRef: {}
    duration: 2160h
    # More DNS names for the routers' certificate, such as that of a load balancer.
    routerNames: []
  # With `optional`, clients can also connect without TLS.
  clients: required

node:
  # The nodes have the ids firstId to firstId + count - 1, which are also the ordinals of their pods. Ids are unique in
  # the cluster and are never reused. To scale up, raise count. To scale down, remove the nodes with the lowest ids,
  # and then raise firstId and lower count.
  firstId: 1
  count: 3
  # Settings of docs/reference/config.md, except those that the chart derives from other values.
  settings:
    require_access_keys: true
    require_s3_permissions: true
    log_format: json
  # Neither can be changed. An empty className selects the default StorageClass.
  storage:
    size: 100Gi
    className: ""
  # A node sizes its caches by the memory limit.
  resources:
    requests:
      cpu: "1"
      memory: 4Gi
    limits:
      memory: 4Gi
  # With `required`, each node has its own machine, and zones differ by at most one node. Use `preferred` if the
  # machines have no zone label, or if there are fewer machines than nodes.
  spread: required
  # How long a restarted node must be ready before a rolling update continues. Routers may have its previous address
  # for as long as DNS caches it.
  minReadySeconds: 30
  # An existing ServiceAccount, for example one with access to the archive's object store.
  serviceAccountName: ""
  env: []
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

router:
  # 0 deploys no router.
  count: 2
  # The routers' order of failover. Regions that it omits follow: this one, and then otherRegions. Routers with the same
  # order fail over together, so give every release the same list to send all traffic to one region.
  order: []
  settings:
    log_format: json
  service:
    type: ClusterIP
    annotations: {}
  # For the state file, with which a restarted router stays away from a region that it has abandoned.
  storage:
    size: 1Gi
    className: ""
  resources:
    requests:
      cpu: 250m
      memory: 512Mi
    limits:
      memory: 512Mi
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# The Job that creates the cluster from the nodes of this region and of otherRegions.
bootstrap:
  # Enable it in one release of a cluster only.
  enabled: true
  # How long it waits for all nodes.
  timeout: 1h

# A CronJob that runs an unattended drill. Its faults affect your applications; see docs/operations/drill-production.md.
drill:
  enabled: false
  # In UTC.
  schedule: "0 10 * * 2"
  # The text of a scenario file. Without one, the drill evacuates the region that this release's routers use. Faults need
  # node.settings.allow_faults.
  scenario: ""
  # A URL that must return a status of 2xx every second, or else the drill stops and undoes its changes.
  abortUnless: ""
  # An existing PersistentVolumeClaim that keeps the reports and the lists of stranded writes. Without one, only the
  # log of the Job lists those writes.
  claimName: ""
  # More options of `meridian drill`, such as --rto-max=5s or --allow-unavailable=scratch-*. A scenario that takes a
  # region down also needs --allow-lost-updates.
  options: []
  # An existing Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, of a key that may use the tables drill-* and
  # describe all others.
  keySecretName: ""
  resources:
    requests:
      cpu: 500m
      memory: 1Gi
    limits:
      memory: 1Gi

# The user, group and volume group of all pods. Set it to null if the platform assigns them.
userId: 999

monitoring:
  # These two require the Prometheus operator.
  serviceMonitor: false
  alerts: false
  # A ConfigMap with the label grafana_dashboard.
  dashboard: false
  # Labels for all three, by which Prometheus and Grafana select them.
  labels: {}
