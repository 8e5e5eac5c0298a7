# Manifests for the single writes in the newest version: the kinds and fields that 1.36 and 1.37 have added.
apiVersion: v1
kind: Pod
metadata: {name: newest}
spec:
  resources: {requests: {cpu: 500m}, limits: {memory: 1Gi}}
  containers:
    - name: app
      image: "web:1"
      restartPolicy: Never
      restartPolicyRules: [{action: RestartAllContainers, exitCodes: {operator: In, values: [42]}}]
  volumes:
    - name: identity
      projected:
        sources:
          - clusterTrustBundle: {signerName: example.com/signer, labelSelector: {matchLabels: {use: web}}, optional: true, path: ca.pem}
          - podCertificate:
              signerName: example.com/signer
              keyType: ED25519
              maxExpirationSeconds: 3600
              credentialBundlePath: bundle.pem
              userAnnotations: {example.com/use: web}
---
apiVersion: v1
kind: Service
metadata: {name: 1st}
spec: {ports: [{port: 80}], externalIPs: [192.0.2.1]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: newest}
spec:
  suspend: true
  template:
    spec:
      restartPolicy: Never
      nodeSelector: {zone: a}
      containers: [{name: app, image: "job:1", resources: {requests: {cpu: 100m}, limits: {cpu: 1}}}]
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: newest}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  minReplicas: 0
  maxReplicas: 5
  metrics: [{type: External, external: {metric: {name: queue}, target: {type: Value, value: "10"}}}]
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: newest.example.com}
spec: {preventPodSchedulingIfMissing: true}
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: newest}
spec: {extendedResourceName: example.com/gpu}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaim
metadata: {name: newest}
spec:
  devices:
    requests:
      - name: first
        exactly:
          deviceClassName: newest
          capacity: {requests: {memory: 1Gi}}
          tolerations: [{key: example.com/worn, operator: Equal, value: much, effect: NoExecute, tolerationSeconds: 60}]
    constraints: [{distinctAttribute: example.com/numa}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: counters}
spec:
  driver: a.example.com
  pool: {name: a, generation: 1, resourceSliceCount: 2}
  allNodes: true
  sharedCounters: [{name: card, counters: {memory: {value: 8Gi}}}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: devices}
spec:
  driver: a.example.com
  pool: {name: a, generation: 1, resourceSliceCount: 2}
  perDeviceNodeSelection: true
  devices:
    - name: partition
      nodeName: n0
      consumesCounters: [{counterSet: card, counters: {memory: {value: 4Gi}}}]
      taints: [{key: example.com/worn, value: much, effect: NoSchedule, timeAdded: "2020-01-01T00:00:00Z"}]
      bindsToNode: true
      bindingConditions: [Attached]
      bindingFailureConditions: [Failed]
    - name: shared
      allNodes: true
      allowMultipleAllocations: true
      capacity:
        memory: {value: 8Gi, requestPolicy: {default: 1Gi, validValues: [1Gi, 2Gi]}}
        cores: {value: "4", requestPolicy: {default: 500m, validRange: {min: 500m, max: "2", step: 500m}}}
---
apiVersion: resource.k8s.io/v1
kind: DeviceTaintRule
metadata: {name: newest}
spec:
  deviceSelector: {driver: a.example.com, pool: a, device: shared}
  taint: {key: example.com/worn, value: much, effect: None, timeAdded: "2020-01-01T00:00:00Z"}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: newest}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [example.com], apiVersions: [v1], operations: [CREATE], resources: [widgets]}]
  reinvocationPolicy: Never
  mutations:
    - {patchType: JSONPatch, jsonPatch: {expression: '[JSONPatch{op: "add", path: "/spec/size", value: 1}]'}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: newest}
spec: {policyName: newest}
---
apiVersion: storagemigration.k8s.io/v1
kind: StorageVersionMigration
metadata: {name: newest}
spec: {resource: {group: example.com, resource: widgets}}
---
apiVersion: certificates.k8s.io/v1
kind: ClusterTrustBundle
metadata: {name: "example.com:signer:newest"}
spec:
  signerName: example.com/signer
  trustBundle: |
    -----BEGIN CERTIFICATE-----
    MIIBODCB66ADAgECAhR61+bwnSpjta8fJKYhTzV5YHOZdjAFBgMrZXAwETEPMA0G
    A1UEAwwGcGFyaXR5MCAXDTI2MTIzMTExMDIwOVoYDzIxMjYxMjA3MTEwMjA5WjAR
    MQ8wDQYDVQQDDAZwYXJpdHkwKjAFBgMrZXADIQByz446Pf2LbqYtFfO3gd79cgyx
    uT547vCXGrdFs9UEkqNTMFEwHQYDVR0OBBYEFCzo5h2p5pd5GeAqMnu6jYNGpIQ3
    MB8GA1UdIwQYMBaAFCzo5h2p5pd5GeAqMnu6jYNGpIQ3MA8GA1UdEwEB/wQFMAMB
    Af8wBQYDK2VwA0EAO9djV1Y2v4zSNd++zaIzLPE5VM967tcp6COTs7XClegh/CuT
    AhecYUafndlspz00riPPdL3KOEbLFWReSdQTCA==
    -----END CERTIFICATE-----
---
apiVersion: certificates.k8s.io/v1
kind: PodCertificateRequest
metadata: {name: newest}
spec:
  signerName: example.com/signer
  podName: newest
  podUID: pod-1
  serviceAccountName: default
  serviceAccountUID: account-1
  nodeName: n0
  nodeUID: node-1
  maxExpirationSeconds: 3600
  unverifiedUserAnnotations: {example.com/use: web}
  stubPKCS10Request: MH8wMwIBADAAMCowBQYDK2VwAyEAcs+OOj39i26mLRXzt4He/XIMsbk+eO7wlxq3RbPVBJKgADAFBgMrZXADQQBb4dH41+olZOEBPSWW5jVvigUiMSVgMRgKMwssfLgHQh6o9z/TIr7fHp5/92obL80vl/5qjsHexBDWQmKiw9YH
