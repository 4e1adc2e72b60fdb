image:
  repository: registry.example/revstore  # Replace with the image that you pushed.
  tag: ""  # Defaults to the chart's appVersion.
  pullSecrets: []

# Change this with 'helm upgrade', never with 'kubectl scale'.
replicas: 3

# lmdb or rocksdb; empty follows the profile. A change converts one member at a time.
backend: ""
# network-disk, read-heavy, large-data or kubernetes. Choose network-disk for cloud volumes.
# Pass it to every upgrade, or the members convert back to lmdb.
profile: ""
# Empty disables compaction, as a Kubernetes API server requires.
autoCompactionRetention: 24h
# When the store is full: refuse writes, or compact, which discards the oldest history
# instead, even within the retention. Empty means refuse.
whenFull: ""
# More flags for 'revstore serve', each as --name=value.
extraArgs: []
# For example, the database's CA, or a file:// archive that all pods share.
extraVolumes: []
extraVolumeMounts: []

# An upgrade cannot change these; resize the claims instead.
storage:
  # Room for the quota, the log, and a second copy during a conversion or a repair.
  size: 10Gi
  className: ""
resources:
  requests: {cpu: 500m, memory: 512Mi}
# An existing account, for example one that has a role for the archive's bucket.
serviceAccountName: ""
# More labels for the members' pods, which are the only ones that reach the bucket.
# Azure gives a pod its account's role only with {azure.workload.identity/use: "true"}.
podLabels: {}

# The hooks that remove members and enable authentication.
jobs:
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  # For example, to keep out a sidecar that never exits.
  podAnnotations: {}

# Without TLS, a pod that can connect has full access, so the chart needs either tls.enabled
# or one of these values. The policy admits only the pods of this namespace that have the
# label NAME-client=true, such as revstore-client=true. It protects nothing unless the
# cluster enforces network policies, which EKS and AKS do not by default.
networkPolicy:
  # true or false. Unset means true if clients are listed, and false otherwise.
  enabled: null
  # More clients, each like an item of a NetworkPolicy's 'from'. For example,
  # {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}}.
  clients: []

# Mutual TLS for clients and members. Choose it at installation.
tls:
  enabled: false
  # Secrets with tls.crt, tls.key and ca.crt; the defaults are NAME-server and NAME-peer.
  serverSecret: ""
  peerSecret: ""
  # A ConfigMap whose ca.crt is used instead of the Secrets', such as trust-manager's.
  # With cert-manager, it lets you replace the CA without an outage.
  caConfigMap: ""
  # With a name, cert-manager creates both Secrets.
  issuer: {name: "", kind: Issuer, group: cert-manager.io}
  # For the full names in the server's certificate.
  clusterDomain: cluster.local

auth:
  # A Secret with the key 'password'. A job creates root and enables authentication.
  # Changing the Secret later does not change root's password.
  rootSecret: ""
  # A Secret with an RSA key in 'jwt.key', for tokens that survive restarts.
  jwtSecret: ""

archive:
  url: ""  # For example, s3://bucket/prod.
  retention: 7d
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # A Secret with the key 'archive.key', from 'revstore archive keygen'.
  keySecret: ""
  # Restore the newest state if every member is empty; otherwise, they exit if the
  # archive has this release's data.
  restore: false

# The data that a new release starts with, for a drill or a move. It is only read, and only
# while all members and the release's own archive are empty. If that archive has data,
# empty members restore it instead, as with archive.restore.
# Without archive.url, a release that loses all its volumes starts from this source again:
# it serves the old data under higher revisions, and every later write is lost.
restoreFrom:
  # Another release's archive, such as s3://bucket/prod.
  url: ""
  # Instead of url, a Secret with the key 'url', such as s3://KEY:SECRET@bucket/prod.
  # Use it if the two archives need different credentials.
  urlSecret: ""
  # Like archive.credentialsSecret, for a release that has no archive of its own.
  credentialsSecret: ""
  # A Secret with the key 'archive.key', if that archive is encrypted.
  keySecret: ""
  # The moment to restore; the default is the newest. A time is like "2026-12-24 09:30Z".
  time: ""
  revision: 0
  timeline: ""

  # Instead of an archive, a file from 'etcdctl snapshot save'.
  snapshot:
    # Every pod mounts it. For example, {persistentVolumeClaim: {claimName: snapshot}}.
    volume: {}
    # The file's path in the volume. User 10001 must be able to read it.
    path: ""

  # The restore raises the revision, so that clients drop their caches. This is the
  # amount; 0 chooses one by the clock.
  bumpRevision: 0

# Keep the log in PostgreSQL; the members then need no volumes. Choose it at installation.
postgres:
  url: ""
  # A Secret whose keys become environment variables, such as PGPASSWORD.
  credentialsSecret: ""

disruptionBudget: true
spread:
  topologyKeys: [kubernetes.io/hostname, topology.kubernetes.io/zone]
  # Leave a pod pending rather than spread unevenly. Nodes then need all these labels.
  required: false
nodeSelector: {}
tolerations: []

# Objects for the Prometheus Operator.
monitoring:
  podMonitor: false
  # The rules of docs/prometheus-alerts.yaml. They cover every release that is scraped.
  alerts: false
  # Where your team can read docs/monitoring.md, to which each alert links.
  runbookUrl: ""
  labels: {}
