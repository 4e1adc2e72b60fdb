# Objects for the test with a real API server, in the order of their creation.
- apiVersion: v1
  kind: Pod
  metadata:
    name: web
    labels: &labels {app: web, tier: "1", enabled: "yes"}
    annotations: {note: "two\nlines\n", price: "5 \u20ac"}
    finalizers: [example.com/keep]
    ownerReferences:
      - {apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: "1234", controller: false}
  spec: &pod
    automountServiceAccountToken: false
    terminationGracePeriodSeconds: 10
    serviceAccountName: web
    nodeSelector: {disk: ssd}
    imagePullSecrets: [{name: registry}]
    hostAliases: [{ip: 127.0.0.1, hostnames: [a.example]}]
    securityContext: {runAsUser: 0, supplementalGroups: [1, 70000], seccompProfile: {type: RuntimeDefault}}
    tolerations: [{key: spot, operator: Exists, effect: NoExecute, tolerationSeconds: -1}]
    topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {}}
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a, b]}]}]
    initContainers: [{name: proxy, image: "proxy:2", restartPolicy: Always}]
    containers:
      - name: web
        image: "web:1.4"
        args: [--port, "8080", ""]
        ports: [{name: http, containerPort: 8080}]
        env:
          - {name: EMPTY}
          - {name: TOKEN, valueFrom: {secretKeyRef: {name: web, key: token, optional: false}}}
          - {name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
        envFrom: [{configMapRef: {name: web}}]
        resources: {limits: {cpu: 1500m, memory: 1Gi}, requests: {cpu: 0.25}}
        livenessProbe: {httpGet: {path: /, port: http, httpHeaders: [{name: A, value: ""}]}}
        readinessProbe: {tcpSocket: {port: 8080}}
        startupProbe: {grpc: {port: 9}}
        lifecycle: {preStop: {sleep: {seconds: 5}}}
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        volumeMounts: [{name: scratch, mountPath: /scratch, readOnly: true}]
    volumes:
      - {name: scratch, emptyDir: {}}
      - {name: memory, emptyDir: {medium: Memory, sizeLimit: 64Mi}}
      - {name: all, projected: {sources: [{secret: {name: web}}, {serviceAccountToken: {path: t}}]}}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web}
  spec:
    replicas: 0
    strategy: {rollingUpdate: {maxSurge: 50%, maxUnavailable: 0}}
    selector: &selector {matchLabels: {app: web}}
    template: &template {metadata: {labels: *labels}, spec: *pod}
- {apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: web}, spec: {selector: *selector, template: *template}}
- {apiVersion: apps/v1, kind: DaemonSet, metadata: {name: web}, spec: {selector: *selector, template: *template}}
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: web}
  spec:
    serviceName: web
    selector: *selector
    template: *template
    volumeClaimTemplates:
      - metadata: {name: data}
        spec: &claim {accessModes: [ReadWriteOnce], storageClassName: "", resources: {requests: {storage: 1Gi}}}
- {apiVersion: apps/v1, kind: ControllerRevision, metadata: {name: web}, revision: 3, data: {spec: {ratio: 0.5}}}
- apiVersion: batch/v1
  kind: Job
  metadata: {name: web}
  spec: &job
    completions: 3
    completionMode: Indexed
    podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {operator: In, values: [1, 42]}}]}
    template: {spec: {<<: *pod, restartPolicy: Never}}
- {apiVersion: batch/v1, kind: CronJob, metadata: {name: web}, spec: {schedule: "*/5 * * * *", jobTemplate: {spec: *job}}}
- {apiVersion: v1, kind: ReplicationController, metadata: {name: web}, spec: {template: *template}}
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: web}, spec: *claim}
- apiVersion: v1
  kind: Service
  metadata: {name: web}
  spec: {type: NodePort, selector: *labels, ports: [{port: 80, targetPort: http}]}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: web}, data: {empty: "", "on": "no"}, binaryData: {raw: /wA=}}
- {apiVersion: v1, kind: Secret, metadata: {name: web}, stringData: {token: hunter2-hunter2, empty: ""}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: web}, secrets: [{name: web}]}
- {apiVersion: v1, kind: LimitRange, metadata: {name: web}, spec: {limits: [{type: Container, max: {cpu: 4}}]}}
- {apiVersion: v1, kind: ResourceQuota, metadata: {name: web}, spec: {hard: {pods: 10}}}
- apiVersion: v1
  kind: Node
  metadata: {name: web}
  spec: {podCIDR: 10.1.0.0/24, taints: [{key: a, effect: NoExecute, timeAdded: "2024-02-03T04:05:06Z"}]}
  status: {capacity: {cpu: 2}, daemonEndpoints: {kubeletEndpoint: {Port: 10250}}}
- apiVersion: v1
  kind: Event
  metadata: {name: web}
  involvedObject: {kind: Pod, name: web, namespace: shop}
  reason: Started
  firstTimestamp: "2024-02-03T04:05:06Z"
- apiVersion: coordination.k8s.io/v1
  kind: Lease
  metadata: {name: web}
  spec: {holderIdentity: "", renewTime: "2024-02-03T04:05:06.000700Z"}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  metadata: {name: web}
  spec:
    scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
    maxReplicas: 5
    metrics: [{type: Resource, resource: {name: cpu, target: {type: AverageValue, averageValue: 500m}}}]
- {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: web}, spec: {minAvailable: 1, selector: *selector}}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: web}
  spec:
    rules:
      - host: a.example
        http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: web}
  spec: {podSelector: {}, ingress: [{}, {ports: [{port: 80}]}]}
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: web}, provisioner: example.com/disk}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {kind: Widget, plural: widgets}
    versions:
      - name: v1
        served: true
        storage: true
        subresources: {status: {}}
        additionalPrinterColumns: [{name: Size, type: number, jsonPath: .size}]
        selectableFields: [{jsonPath: .color}]
        schema:
          openAPIV3Schema:
            type: object
            properties:
              spec: {type: object, x-kubernetes-preserve-unknown-fields: true}
              size: {type: number, minimum: 0.5, default: 2}
              color: {type: string}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: gadgets.example.org}
  spec:
    group: example.org
    scope: Cluster
    names: {kind: Gadget, plural: gadgets}
    conversion:
      strategy: Webhook
      webhook: {conversionReviewVersions: [v1], clientConfig: {service: {namespace: shop, name: unused}}}
    versions:
      - name: v1
        served: false
        storage: true
        additionalPrinterColumns: [{name: A, type: string, jsonPath: .a}]
        schema: {openAPIV3Schema: {type: object}}
      - {name: v2, served: false, storage: false, schema: {openAPIV3Schema: {type: object, description: two}}}
- apiVersion: example.com/v1
  kind: Widget
  metadata: {name: web}
  spec: {ratio: 0.25, big: 9007199254740993, parts: [a, {b: null}, true], text: "<caf\u00e9>\n"}
