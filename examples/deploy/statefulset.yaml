# Three members, without TLS or authentication. Clients connect to http://revstore:2379.
# Their pods need the label revstore-client=true; add it before you apply this file.
# The StatefulSet is refused until you replace its label network-policies-enforced.
---
# A pod that can connect has full access, so this is the store's only protection.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: revstore
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: revstore
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2379}, {port: 2380}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: revstore
    - ports: [{port: 2379}]
      from:
        - podSelector:
            matchLabels:
              revstore-client: "true"
    # Probes and metrics show no keys.
    - ports: [{port: 2381}]
---
# Gives each member a stable name. Members must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: revstore-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: revstore
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: v1
kind: Service
metadata:
  name: revstore
spec:
  selector:
    app.kubernetes.io/name: revstore
  ports:
    - {name: client, port: 2379}
---
# Draining nodes must never take down two members at once.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: revstore
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: revstore
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: revstore
  labels:
    # This is no valid label, so the API server creates or changes no pod, and quotes it.
    network-policies-enforced: >-
      Every pod has full access to this store unless the cluster enforces network policies,
      which EKS and AKS do not by default. If yours does, replace this text with 'checked'.
      Otherwise, install the Helm chart with TLS
spec:
  serviceName: revstore-peers
  # Must match --initial-cluster. Before lowering it, run 'revstore scale-down' in a pod
  # of this set, because no other may reach the peer port.
  replicas: 3
  # No member is ready without a quorum, so they must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: revstore
  template:
    metadata:
      labels:
        app.kubernetes.io/name: revstore
    spec:
      # Service links would add REVSTORE_PORT and other variables that look like settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: revstore
      containers:
        - name: revstore
          image: registry.example/revstore:0.8.0  # Replace with the image that you pushed.
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: DOMAIN
              value: revstore-peers.$(NAMESPACE).svc
          args:
            - serve
            - --auto-membership
            - --name=$(POD)
            - --data-dir=/var/lib/revstore/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=http://$(POD).$(DOMAIN):2379
            - --initial-advertise-peer-urls=http://$(POD).$(DOMAIN):2380
            - --initial-cluster=revstore-0=http://revstore-0.$(DOMAIN):2380,revstore-1=http://revstore-1.$(DOMAIN):2380,revstore-2=http://revstore-2.$(DOMAIN):2380
            - --initial-cluster-token=revstore-$(NAMESPACE)
            - --auto-compaction-retention=24h
            # With compact, a full store discards its oldest history instead.
            - --when-full=refuse
            - --quota-backend-bytes=2GiB
            # For new cloud volumes. Volumes with data also need --convert-backend.
            # - --profile=network-disk
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Allows ten minutes for recovery before the liveness probe takes over.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          # /livez does not need a quorum: restarting a member would not bring one back.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/revstore}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        # Room for the quota, the log, and a second copy during defragmentation.
        resources:
          requests: {storage: 10Gi}
