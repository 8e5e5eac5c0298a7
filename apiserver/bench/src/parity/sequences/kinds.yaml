# Templates of the built-in kinds in sequences; template.rs has their notation. The least object of each must be valid.
# Times are in 2020, and no number is in the range of node ports: see aliases.rs.
# An entry with `since` is drawn only from that minor version on.

# The node of all bound pods, by which a resize is admitted. It cannot resize init containers.
node:
  apiVersion: v1
  kind: Node
  metadata: {name: worker}
  status: {allocatable: {cpu: 800m, memory: 4Gi}, declaredFeatures: [InPlacePodLevelResourcesVerticalScaling]}

metadata:
  "labels?": {"tier?": {$one: [web, web, db]}, "team?": {$usually: [a, b, "not valid!"]}}
  "annotations?": {"note?": {$one: [a, b, ""]}, "example.com/owner?": a}
  "finalizers?": {$usually: [{$some: [example.com/a, example.com/b]}, [], [plain]]}
  "ownerReferences?":
    $some:
      - {apiVersion: v1, kind: ConfigMap, name: one, uid: owner-1, "controller?": true}
      - {apiVersion: v1, kind: ConfigMap, name: two, uid: owner-2, "blockOwnerDeletion?": {$one: [true, false]}}

shared:
  - &time {$one: ["2020-01-01T00:00:00Z", "2020-02-02T00:00:00Z"]}
  - &count {$usually: [{$one: [1, 2, 3, 0]}, -1]}
  - &truth {$one: ["True", "False"]}
  - &flag {$one: [true, false]}
  - &selector {matchLabels: {app: {$usually: [web, other]}}}
  - &conditions
    $some:
      - {type: Ready, status: *truth, "reason?": Because, lastTransitionTime: *time}
      - {type: Other, status: *truth, "message?": text, lastTransitionTime: *time}
  - &standardConditions
    $some:
      - {type: Ready, status: *truth, reason: Because, message: "", lastTransitionTime: *time}
      - {type: Other, status: *truth, reason: Because, message: text, lastTransitionTime: *time}
  - &containers
    $some:
      - name: app
        image: {$one: ["web:1", "web:2", web]}
        "args?": {$some: [a, b]}
        "env?": {$some: [{name: A, value: {$one: [a, b]}}, {name: B, "value?": b}]}
        "ports?": {$some: [{containerPort: 80, "name?": http}, {containerPort: 53, protocol: {$one: [UDP, TCP]}}]}
        "resources?": {"requests?": {cpu: {$one: [100m, "0.5", 1]}, "memory?": 1024Mi}, "limits?": {cpu: 2}}
        "readinessProbe?": {httpGet: {port: {$one: [80, http]}}, "periodSeconds?": 5}
      - {name: side, image: "side:1", "securityContext?": {"runAsUser?": 1000, "capabilities?": {drop: [ALL]}}}
  - &podTemplate
    metadata: {labels: {app: web}, "annotations?": {restarted: {$one: [a, b]}}}
    spec: &podSpec
      containers: *containers
      "nodeSelector?": {$usually: [{"zone?": a, "disk?": ssd}, {beta.kubernetes.io/os: linux}]}
      "volumes?": {$some: [{name: a, emptyDir: {}}, {name: b, configMap: {name: b, "optional?": true}}]}
      "tolerations?": {$some: [{key: a, operator: Exists}, {key: b, value: b, effect: NoSchedule}]}
      "serviceAccountName?": {$one: [default, other]}
      "terminationGracePeriodSeconds?": {$one: [30, 0, 5]}
  - &jobTemplate
    spec: {restartPolicy: {$fixed: [Never, OnFailure]}, containers: [{name: app, image: {$usually: [job, other]}}]}
  - &scale {apiVersion: autoscaling/v1, kind: Scale, spec: {replicas: *count}}
  - &replicaStatus
    status: {replicas: {$one: [2, 3]}, "readyReplicas?": {$usually: [1, 2, 9]}, "observedGeneration?": *count, "conditions?": *conditions}
  - &balancerStatus {ingress: {$some: [{ip: 192.0.2.1}, {hostname: a.example.com}]}}

kinds:
  - apiVersion: v1
    kind: ConfigMap
    plural: configmaps
    object:
      "data?": {"a?": {$one: [a, b, ""]}, "b?": b}
      "binaryData?": {$usually: [{"c?": YQ==}, {a: YQ==}]}
      "immutable?": {$usually: [false, true]}

  - apiVersion: v1
    kind: Secret
    plural: secrets
    object:
      "type?": {$usually: [Opaque, example.com/other]}
      "data?": {"a?": {$one: [YQ==, Yg==]}, "b?": Yg==}
      "stringData?": {"a?": a, "c?": c}
      "immutable?": {$usually: [false, true]}

  - &service
    apiVersion: v1
    kind: Service
    plural: services
    object:
      spec:
        "type?": {$one: [ClusterIP, NodePort, LoadBalancer, NodePort]}
        "selector?": {app: {$one: [web, db]}, "track?": a}
        ports:
          $some:
            - {name: http, port: 80, "targetPort?": {$one: [8080, http]}}
            - {name: dns, port: 53, protocol: {$one: [UDP, TCP]}}
        "sessionAffinity?": {$one: [None, ClientIP]}
        "externalTrafficPolicy?": {$usually: [null, Local, Cluster]}
        "internalTrafficPolicy?": {$one: [Cluster, Local]}
        "ipFamilyPolicy?": {$one: [SingleStack, PreferDualStack]}
    subresources:
      status: {status: {"loadBalancer?": *balancerStatus, "conditions?": *standardConditions}}

  - <<: *service
    object:
      spec:
        $one:
          - {ports: [{port: 80}], "selector?": {app: web}}
          - {type: ExternalName, externalName: a.example.com, "ports?": [{port: 80}]}
          - {clusterIP: None, "ports?": [{port: 80}], "selector?": {app: web}}
          - {type: LoadBalancer, ports: [{port: 80}], externalTrafficPolicy: {$one: [Local, Cluster]}, "allocateLoadBalancerNodePorts?": *flag}

  - &pod
    apiVersion: v1
    kind: Pod
    plural: pods
    object:
      spec:
        automountServiceAccountToken: false
        containers:
          - name: app
            image: {$one: ["web:1", "web:2"]}
            resources: {$fixed: [{requests: {cpu: 100m}}, {}, {requests: {cpu: 1, memory: 1Gi}, limits: {cpu: 1, memory: 1Gi}}]}
        nodeName: {$fixed: ["", worker]}
        "activeDeadlineSeconds?": {$usually: [60, 30, 90]}
        schedulingGates: {$fixed: [[], [], [], [], [{name: example.com/gate}]]}
    subresources:
      status: &podStatus
        status:
          "phase?": {$one: [Pending, Running, Running, Succeeded]}
          "podIP?": {$one: [10.244.0.2, 10.244.0.3]}
          "startTime?": *time
          "conditions?": *conditions
          "containerStatuses?": [{name: app, image: web, imageID: a, ready: *flag, restartCount: 0, state: {$one: [{running: {}}, {waiting: {reason: Pulling}}]}}]
      binding: {apiVersion: v1, kind: Binding, target: {name: worker}}
      eviction: {apiVersion: policy/v1, kind: Eviction}
      resize: {spec: {containers: [{name: app, resources: {requests: {cpu: {$one: [100m, 200m, 1]}}}}]}}
      ephemeralcontainers: {spec: {ephemeralContainers: {$some: [{name: debug, image: a}, {name: trace, image: b}]}}}

  - <<: *pod
    subresources: {status: *podStatus}

  - apiVersion: apps/v1
    kind: Deployment
    plural: deployments
    object:
      spec:
        "replicas?": *count
        selector: *selector
        template: *podTemplate
        "paused?": *flag
        "strategy?": {$one: [{type: Recreate}, {type: RollingUpdate}, {rollingUpdate: {maxSurge: {$one: [1, 50%]}}}]}
    subresources: {status: *replicaStatus, scale: *scale}

  - apiVersion: apps/v1
    kind: ReplicaSet
    plural: replicasets
    object: {spec: {"replicas?": *count, selector: *selector, template: *podTemplate, "minReadySeconds?": *count}}
    subresources: {status: *replicaStatus, scale: *scale}

  - apiVersion: v1
    kind: ReplicationController
    plural: replicationcontrollers
    object: {spec: {"replicas?": *count, "selector?": {app: web}, template: *podTemplate}}
    subresources: {status: *replicaStatus, scale: *scale}

  - apiVersion: apps/v1
    kind: StatefulSet
    plural: statefulsets
    object:
      spec:
        "replicas?": *count
        selector: *selector
        serviceName: {$usually: [web, other]}
        template: *podTemplate
        "updateStrategy?": {$one: [{type: OnDelete}, {type: RollingUpdate}, {rollingUpdate: {partition: 1}}]}
        "persistentVolumeClaimRetentionPolicy?": {whenDeleted: {$one: [Retain, Delete]}}
        volumeClaimTemplates:
          $fixed: [[], [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]]
    subresources: {status: *replicaStatus, scale: *scale}

  - apiVersion: apps/v1
    kind: DaemonSet
    plural: daemonsets
    object:
      spec: {selector: *selector, template: *podTemplate, "updateStrategy?": {type: {$one: [OnDelete, RollingUpdate]}}}
    subresources:
      status: {status: {"numberReady?": *count, "desiredNumberScheduled?": *count, "conditions?": *conditions}}

  - apiVersion: batch/v1
    kind: Job
    plural: jobs
    object:
      spec:
        template: *jobTemplate
        "parallelism?": *count
        completions: {$fixed: [1, 3]}
        completionMode: {$fixed: [NonIndexed, NonIndexed, Indexed]}
        "suspend?": *flag
        "ttlSecondsAfterFinished?": *count
    subresources:
      status:
        status:
          "active?": *count
          "succeeded?": *count
          "startTime?": *time
          "conditions?": {$some: [{type: Suspended, status: *truth}, {type: FailureTarget, status: *truth}]}
          "uncountedTerminatedPods?": {"succeeded?": {$some: [a, b]}}

  - apiVersion: batch/v1
    kind: CronJob
    plural: cronjobs
    object:
      spec:
        schedule: {$usually: [{$one: ["* * * * *", "@daily"]}, never, "TZ=UTC * * * * *"]}
        "suspend?": *flag
        "concurrencyPolicy?": {$one: [Allow, Forbid]}
        jobTemplate: {spec: {template: *jobTemplate, "backoffLimit?": *count}}
    subresources:
      status: {status: {"lastScheduleTime?": *time, "active?": {$some: [{name: a}, {name: b}]}}}

  - apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    plural: horizontalpodautoscalers
    object:
      spec:
        scaleTargetRef: &target {apiVersion: apps/v1, kind: Deployment, name: {$one: [web, db]}}
        "minReplicas?": {$usually: [1, 2, 0]}
        maxReplicas: {$one: [5, 9]}
        "metrics?":
          $some:
            - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: {$one: [50, 80]}}}}
            - {type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 1Gi}}}
        "behavior?": {scaleDown: {stabilizationWindowSeconds: {$one: [0, 60]}}}
    subresources:
      status: {status: {"currentReplicas?": *count, desiredReplicas: *count, "conditions?": *conditions}}
    otherVersions:
      - apiVersion: autoscaling/v1
        object: {spec: {scaleTargetRef: *target, maxReplicas: {$one: [5, 9]}, "targetCPUUtilizationPercentage?": {$one: [50, 70]}}}
        subresources:
          status: {status: {currentReplicas: *count, desiredReplicas: *count, "currentCPUUtilizationPercentage?": 40}}

  - apiVersion: policy/v1
    kind: PodDisruptionBudget
    plural: poddisruptionbudgets
    object:
      spec: {"selector?": {$one: [*selector, {}]}, "minAvailable?": {$one: [1, 50%]}, "maxUnavailable?": {$usually: [null, 1]}}
    subresources:
      status: {status: {"disruptionsAllowed?": *count, "disruptedPods?": {"a?": *time, "b?": *time}, "conditions?": *standardConditions}}

  - apiVersion: v1
    kind: PersistentVolumeClaim
    plural: persistentvolumeclaims
    object:
      spec:
        accessModes: [{$fixed: [ReadWriteOnce, ReadWriteMany]}]
        resources: {requests: {storage: {$usually: [1Gi, 2Gi, 1024Mi]}}}
        "volumeName?": {$usually: [one, two]}
        "storageClassName?": {$usually: [fast, slow]}
    subresources:
      status: {status: {"phase?": {$one: [Bound, Pending]}, "capacity?": {storage: 1Gi}, "conditions?": *conditions}}

  - apiVersion: v1
    kind: PersistentVolume
    plural: persistentvolumes
    clusterScoped: true
    object:
      spec:
        accessModes: {$some: [ReadWriteOnce, ReadOnlyMany]}
        capacity: {storage: {$one: [1Gi, 2Gi]}}
        csi: {driver: a.example.com, volumeHandle: {$usually: [a, b]}}
        "claimRef?": {namespace: default, name: {$one: [a, b]}}
        "persistentVolumeReclaimPolicy?": {$one: [Retain, Delete, Recycle]}
    subresources:
      status: {status: {"phase?": {$one: [Available, Bound]}, "message?": text}}

  - apiVersion: v1
    kind: Node
    plural: nodes
    clusterScoped: true
    object:
      spec:
        "unschedulable?": *flag
        "podCIDR?": {$usually: [10.244.0.0/24, 10.244.1.0/24]}
        "taints?": {$some: [{key: a, effect: NoSchedule}, {key: b, effect: PreferNoSchedule, "value?": b}]}
    subresources:
      status:
        status:
          "capacity?": {cpu: {$one: [2, 4]}, "memory?": 8Gi}
          "conditions?": *conditions
          "addresses?": {$some: [{type: InternalIP, address: {$one: [192.0.2.1, 192.0.2.2]}}, {type: Hostname, address: a}]}
          "nodeInfo?": {kubeletVersion: {$one: [v1.34.0, v1.35.0]}}

  - apiVersion: v1
    kind: Namespace
    plural: namespaces
    clusterScoped: true
    object: {"spec?": {"finalizers?": {$some: [kubernetes, example.com/a]}}}
    subresources:
      status: {status: {"phase?": {$one: [Active, Terminating]}, "conditions?": *conditions}}

  - apiVersion: v1
    kind: ServiceAccount
    plural: serviceaccounts
    object:
      "secrets?": {$some: [{name: a}, {name: b}]}
      "imagePullSecrets?": {$some: [{name: a}, {name: b}]}
      "automountServiceAccountToken?": *flag

  - apiVersion: v1
    kind: ResourceQuota
    plural: resourcequotas
    object: {spec: {hard: {"pods?": *count, "requests.cpu?": {$one: [1, "0.5", 4]}, "limits.cpu?": 2}}}
    subresources:
      status: {status: {"hard?": {pods: *count}, "used?": {pods: *count}}}

  - apiVersion: v1
    kind: Endpoints
    plural: endpoints
    object:
      "subsets?":
        - {addresses: {$some: [{ip: 10.244.0.2}, {ip: 10.244.0.3}]}, "ports?": {$some: [{name: a, port: 80}, {name: b, port: 53}]}}

  - apiVersion: discovery.k8s.io/v1
    kind: EndpointSlice
    plural: endpointslices
    object:
      addressType: {$usually: [IPv4, IPv6]}
      "endpoints?": {$some: [{addresses: [10.244.0.2], "conditions?": {ready: *flag}}, {addresses: [10.244.0.3], "nodeName?": n1}]}
      "ports?": {$some: [{name: a, port: 80}, {port: 53, protocol: UDP}]}

  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    plural: ingresses
    object:
      spec:
        "ingressClassName?": {$one: [a, b]}
        defaultBackend: &backend {service: {name: web, port: {$one: [{number: 80}, {name: http}]}}}
        "rules?": {$some: [{host: a.example.com}, {http: {paths: [{path: /, pathType: Prefix, backend: *backend}]}}]}
    subresources:
      status: {status: {loadBalancer: *balancerStatus}}

  - apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    plural: networkpolicies
    object:
      spec:
        podSelector: {$one: [{}, *selector]}
        "ingress?": {$some: [{}, {ports: [{port: 80}]}]}
        "egress?": [{to: [{ipBlock: {cidr: {$usually: [192.0.2.0/24, 192.0.2.1/24]}}}]}]
        "policyTypes?": {$some: [Ingress, Egress]}

  - apiVersion: coordination.k8s.io/v1
    kind: Lease
    plural: leases
    object:
      spec: {"holderIdentity?": {$one: [a, b, ""]}, "leaseDurationSeconds?": *count, "renewTime?": "2020-01-01T00:00:00.000001Z"}

  - apiVersion: rbac.authorization.k8s.io/v1
    kind: Role
    plural: roles
    object:
      "rules?": {$some: [{apiGroups: [""], resources: [pods], verbs: {$some: [get, list]}}, {apiGroups: [apps], resources: ["*"], verbs: [get]}]}

  - apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    plural: rolebindings
    object:
      roleRef: {"apiGroup?": rbac.authorization.k8s.io, kind: Role, name: {$usually: [a, b]}}
      "subjects?": {$some: [{kind: User, name: a}, {kind: ServiceAccount, name: b}]}

  - apiVersion: storage.k8s.io/v1
    kind: StorageClass
    plural: storageclasses
    clusterScoped: true
    object:
      provisioner: {$usually: [a.example.com, b.example.com]}
      parameters: {$fixed: [{}, {a: a}]}
      "allowVolumeExpansion?": *flag
      "mountOptions?": {$some: [ro, sync]}

  - apiVersion: resource.k8s.io/v1
    kind: ResourceClaim
    plural: resourceclaims
    object:
      spec: {devices: {requests: [{name: a, exactly: {deviceClassName: {$usually: [gpu, other]}}}]}}
    subresources:
      status:
        status:
          allocation: {devices: {results: [{request: a, driver: a.example.com, pool: a, device: {$usually: [a, b]}}]}}
          "reservedFor?": {$some: [{resource: pods, name: a, uid: a}, {resource: pods, name: b, uid: b}]}

  - apiVersion: v1
    kind: Pod
    plural: pods
    since: 36
    object:
      spec:
        automountServiceAccountToken: false
        resources: {requests: {cpu: 500m}, limits: {cpu: 2}}
        initContainers: [{name: init, image: "init:1", resources: {requests: {cpu: 100m}}}]
        containers: [{name: app, image: {$one: ["web:1", "web:2"]}, resources: {requests: {cpu: 100m}}}]
        nodeName: {$fixed: ["", worker]}
    subresources:
      status:
        status:
          "allocatedResources?": {cpu: 500m}
          "resources?": {requests: {cpu: {$one: [500m, 600m]}}}
          "containerStatuses?":
            - name: app
              image: web
              imageID: a
              ready: *flag
              restartCount: 0
              allocatedResourcesStatus:
                - {name: cpu, resources: [{resourceID: a, health: {$usually: [Healthy, Unhealthy, Other]}, "message?": text}]}
      resize:
        spec:
          resources: {requests: {cpu: {$one: [500m, 600m, 1]}}}
          initContainers: [{name: init, resources: {requests: {cpu: {$one: [100m, 100m, 200m]}}}}]

  - apiVersion: v1
    kind: Node
    plural: nodes
    clusterScoped: true
    since: 36
    object: {spec: {"unschedulable?": *flag}}
    subresources:
      status: {status: {declaredFeatures: {$one: [[First], [First, Second]]}}}

  - apiVersion: resource.k8s.io/v1
    kind: ResourceClaim
    plural: resourceclaims
    since: 36
    object:
      spec: {devices: {requests: [{name: a, exactly: {deviceClassName: gpu, capacity: {requests: {memory: 1Gi}}}}]}}
    subresources:
      status:
        status:
          allocation:
            allocationTimestamp: "2020-01-01T00:00:00Z"
            devices:
              results:
                - request: a
                  driver: a.example.com
                  pool: a
                  device: a
                  shareID: {$usually: [aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee, other]}
                  consumedCapacity: {memory: 1Gi}
                  bindingConditions: [Attached]
                  bindingFailureConditions: [Failed]
          "reservedFor?": [{resource: pods, name: a, uid: a}]

  - apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    plural: horizontalpodautoscalers
    since: 37
    object:
      spec:
        scaleTargetRef: *target
        minReplicas: {$one: [1, 0]}
        maxReplicas: 5
        metrics: [{type: External, external: {metric: {name: queue}, target: {type: Value, value: "10"}}}]
    subresources:
      status:
        status:
          desiredReplicas: *count
          "conditions?": [{type: ScaledToZero, status: *truth, lastTransitionTime: *time, "observedGeneration?": *count}]
