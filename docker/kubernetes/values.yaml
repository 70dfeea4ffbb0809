# docs/operate/kubernetes.md explains these values, and values.schema.json checks them.
# `helm upgrade --reuse-values` takes the defaults from the installed chart, so a template must not need a new one.

image:
  # Build the image from docker/Dockerfile, and push it with a new tag for each release.
  repository: mufakat
  tag: local
  pullPolicy: IfNotPresent
  pullSecrets: []

# The prefix of all names. The default is the release's name, followed by "-mufakat" unless it contains that word.
fullnameOverride: ""

# combined: each pod runs all three services. separated: each service has its own pods. It cannot change later.
topology: combined
# Pods per service, from 3 to 5.
replicas: 3
# Lets an upgrade go on although a pod is not ready. The upgrade can then stop the cluster.
repair: false
# Runs the pods without their nodes, for `mufakat recover`. This stops the cluster.
asleep: false

# Node settings (docs/reference/settings.md), such as `MUFAKAT_LOG_LEVEL: debug`. A change restarts one pod at a time.
settings: {}

# A Secret with MUFAKAT_CLUSTER_SECRET, and with MUFAKAT_AUTH_TOKENS or MUFAKAT_AUTH_TOKENS_FILE. By default, the chart
# generates one in a hook. Set this with `--no-hooks`, and with Argo CD or `helm template`, which would generate other
# secrets each time.
existingSecret: ""

# It cannot change later. docs/operate/kubernetes.md explains how to enlarge the volumes.
storage:
  size: 10Gi
  # Empty: the default StorageClass.
  className: ""

# The default memory limit covers the default limits of the groups: 6Gi in the combined topology, and otherwise 4Gi for
# the queues and 2Gi for the others. Without a memory request, Kubernetes reserves the limit, which prevents evictions.
# A CPU limit would delay requests.
resources:
  requests:
    cpu: 500m

# By default, a Job requests 50m of CPU. Unless you set a memory value, it requests 128Mi and has a limit of 1Gi.
jobResources: {}

# In the separated topology, these override `replicas`, `storage` and `resources` for one service.
lock: {}
queue: {}
cache: {}

# For all pods, also those of Jobs.
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
# Jobs are exempt from its `podAntiAffinity`.
affinity: {}
priorityClassName: ""
# These fields replace those of the pod and of the container in base/nodes.yaml. An empty string removes a field.
# If you set `capabilities`, repeat `drop: [ALL]`.
podSecurityContext: {}
securityContext: {}

service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  # Closes the peer port to other pods, if your network enforces NetworkPolicies.
  enabled: true

tls:
  # Encrypts the client ports, and the connections between the nodes.
  enabled: false
  # Also accepts and makes connections without TLS. Use it while you switch a running cluster.
  optional: false
  # The Secret with the certificates. The default is NAME-certs. Without cert-manager, it has the files of
  # `mufakat certs`.
  secretName: ""
  certManager:
    # For example {name: my-ca, kind: ClusterIssuer}. The issuer must put its CA into the Secret, as ca.crt.
    issuerRef: {}
    # Further names and addresses in the certificate, such as those of a load balancer.
    dnsNames: []
    ipAddresses: []

ingress:
  enabled: false
  className: ""
  host: ""
  annotations: {}
  # The Secret with the certificate of `host`. Empty: no TLS at the Ingress.
  tlsSecretName: ""

monitoring:
  # Creates a PodMonitor for the Prometheus operator.
  enabled: false
  # Also creates the PrometheusRule. It covers all clusters, so one release should have it.
  rules: true
  # The labels by which your Prometheus selects both, such as `release: kube-prometheus-stack`.
  labels: {}
  # A token with the role `reader`. The default is the key READER_TOKEN of the cluster's Secret.
  tokenSecret: {}

backup:
  enabled: false
  schedule: "0 2 * * *"
  # The number of backups that stay on the volume. It needs space for one more.
  keep: 7
  # The alert MufakatBackupTooOld fires after this time without a backup.
  ageHoursMax: 26
  # A backup that has not ended after this time fails, so that the next one can start.
  deadlineSeconds: 21600
  # By default, the chart creates the claim NAME-backups, and keeps it when the release is uninstalled.
  existingClaim: ""
  size: 50Gi
  className: ""

# Starts a new cluster from a backup. A cluster that has data ignores these values, so they can stay.
restore:
  # The claim with the backups, and its namespace if it is another one.
  claim: ""
  namespace: ""
  # A file on that volume. The default is the newest backup.
  file: ""
  # Makes the pods wait for your own `mufakat restore`, for a backup that is on no volume.
  manual: false
  # With TLS and another namespace: the CA certificate in PEM form, unless the Secret with it exists already.
  ca: ""
