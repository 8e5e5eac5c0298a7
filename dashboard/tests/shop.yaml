# What the browser tests look at. They replace the word in capitals with HTML.
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: viewer, namespace: shop}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: viewer, namespace: shop}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: viewer, namespace: shop}]
---
apiVersion: v1
kind: Secret
metadata: {name: database-password, namespace: shop}
stringData: {password: correct-horse}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: settings
  namespace: shop
  annotations: {note: 'MARKUP'}
data: {currency: EUR, banner: '</textarea>MARKUP'}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: '<img src=x onerror="window.injected=1">', namespace: shop}
---
apiVersion: v1
kind: Event
metadata: {name: settings.1, namespace: shop}
involvedObject: {apiVersion: v1, kind: ConfigMap, name: settings, namespace: shop}
type: Normal
reason: Noted
message: 'MARKUP'
---
apiVersion: apiextensions.k8s.io/v1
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
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
      additionalPrinterColumns: [{name: Colour, type: string, jsonPath: .spec.colour}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: server
          image: xebec.local/busybox:1
          command: [sh, -c, 'echo "$BANNER"; n=0; while sleep 1; do n=$((n + 1)); echo "order $n"; done']
          env: [{name: BANNER, value: 'MARKUP'}]
          readinessProbe: {exec: {command: ["true"]}, periodSeconds: 3}
          resources: {requests: {cpu: 100m, memory: 256Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: importer, namespace: shop}
spec:
  serviceAccountName: viewer
  terminationGracePeriodSeconds: 1
  volumes: [{name: state, emptyDir: {}}]
  containers:
    - name: import
      image: xebec.local/busybox:1
      command: [sh, -c, 'if [ -e /state/ran ]; then echo second run; sleep 3600; fi; touch /state/ran; echo first run; exit 3']
      volumeMounts: [{name: state, mountPath: /state}]
---
apiVersion: v1
kind: Pod
metadata: {name: analytics, namespace: shop}
spec:
  serviceAccountName: viewer
  nodeSelector: {kubernetes.io/hostname: n1}
  containers:
    - name: report
      image: xebec.local/busybox:1
      resources: {requests: {cpu: "512"}}
