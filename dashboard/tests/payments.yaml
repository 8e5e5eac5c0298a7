# What the tests of the journal change and delete.
apiVersion: v1
kind: Namespace
metadata: {name: payments}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: gateway, namespace: payments}
data: {CURRENCY: EUR}
---
apiVersion: v1
kind: Secret
metadata: {name: api-key, namespace: payments}
stringData: {key: first-key}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: checkout, namespace: payments}
spec:
  selector: {matchLabels: {app: checkout}}
  template:
    metadata: {labels: {app: checkout}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: server
          image: xebec.local/busybox:1
          command: [sh, -c, 'test "$CURRENCY" = EUR && sleep 3600']
          envFrom: [{configMapRef: {name: gateway}}]
          resources: {limits: {memory: 128Mi}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: read-deployments, namespace: payments}
rules: [{apiGroups: [apps], resources: [deployments], verbs: [get, list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: read-changes, namespace: payments}
rules: [{apiGroups: [xebec.io], resources: [changes], verbs: [list]}]
---
apiVersion: v1
kind: Namespace
metadata: {name: staging}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: prices, namespace: staging}
---
apiVersion: v1
kind: Secret
metadata: {name: database, namespace: staging}
---
apiVersion: v1
kind: Service
metadata: {name: database, namespace: staging}
spec: {ports: [{port: 5432}]}
