apiVersion: certificates.k8s.io/v1
kind: ClusterTrustBundle
metadata: {name: newer}
spec:
  trustBundle: TRUST_BUNDLE
---
apiVersion: resource.k8s.io/v1
kind: DeviceTaintRule
metadata: {name: newer}
spec:
  deviceSelector: {driver: gpu.example.com}
  taint: {key: example.com/degraded, effect: None}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: newer}
spec:
  reinvocationPolicy: Never
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [configmaps]}]
  mutations:
    - patchType: ApplyConfiguration
      applyConfiguration:
        expression: 'Object{metadata: Object.metadata{labels: {"mutated": "true"}}}'
---
apiVersion: v1
kind: Pod
metadata: {name: newer}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: web
      image: busybox:1
      command: [httpd, -f, -h, /trust]
      volumeMounts: [{name: trust, mountPath: /trust}]
  volumes:
    - name: trust
      projected:
        sources: [{clusterTrustBundle: {name: newer, path: ca.pem}}]
