image:
  repository: registry.example/revstore  # Replace with the image that you pushed.
  tag: ""  # Defaults to the chart's appVersion.
  pullSecrets: []

# Change this with 'helm upgrade', never with 'kubectl scale'.
replicas: 3
# Before each upgrade, a job removes the surplus members. It needs a leader, so turn it
# off to upgrade a cluster that is down, and do not lower 'replicas' meanwhile.
scaleDownJob: true

# lmdb or rocksdb; empty follows the profile. A change converts one member at a time.
backend: ""
# read-heavy, write-heavy or kubernetes.
profile: ""
# Empty disables compaction, as a Kubernetes API server requires.
autoCompactionRetention: 24h
# More flags for 'revstore serve'.
extraArgs: []

storage:
  # Room for the quota, the log, and a second copy during a conversion or a repair.
  size: 10Gi
  className: ""
resources:
  requests: {cpu: 500m, memory: 512Mi}
# An existing account, for example one that has a role for the archive's bucket.
serviceAccountName: ""

# Mutual TLS for clients and members. Choose it at installation.
tls:
  enabled: false
  # Secrets with tls.crt, tls.key and ca.crt; the defaults are NAME-server and NAME-peer.
  serverSecret: ""
  peerSecret: ""
  # With a name, cert-manager creates both Secrets.
  issuer: {name: "", kind: Issuer}

auth:
  # A Secret with the key 'password'. A job creates root and enables authentication.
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
  # Restore the newest state if every member is empty.
  restore: false

# Keep the log in PostgreSQL; the members then need no volumes. Choose it at installation.
postgres:
  url: ""
  # A Secret whose keys become environment variables, such as PGPASSWORD.
  credentialsSecret: ""

disruptionBudget: true
spread:
  topologyKeys: [kubernetes.io/hostname, topology.kubernetes.io/zone]
  # Leave a pod pending rather than spread unevenly.
  required: false
nodeSelector: {}
tolerations: []

# Objects for the Prometheus Operator.
monitoring:
  podMonitor: false
  alerts: false
  labels: {}
