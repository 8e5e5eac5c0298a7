apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus}
rules:
- {apiGroups: [""], resources: [nodes, nodes/metrics, services, endpoints, pods], verbs: [get, list, watch]}
- {nonResourceURLs: [/metrics], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: default}]
---
apiVersion: v1
kind: Service
metadata: {name: prometheus}
spec: {type: NodePort, selector: {app: prometheus}, ports: [{port: 9090, nodePort: 30090}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: prometheus}
spec:
  selector: {matchLabels: {app: prometheus}}
  template:
    metadata: {labels: {app: prometheus}}
    spec:
      serviceAccountName: prometheus
      securityContext: {fsGroup: 65534}
      containers:
      - name: prometheus
        image: xebec.local/prometheus:1
        args: [--config.file=/config/config.yaml, --storage.tsdb.path=/data]
        resources: {requests: {cpu: 200m}}
        readinessProbe: {httpGet: {path: /-/ready, port: 9090}}
        volumeMounts: [{name: data, mountPath: /data}, {name: config, mountPath: /config}]
      volumes: [{name: config, configMap: {name: prometheus}}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: node-exporter}
spec:
  selector: {matchLabels: {app: node-exporter}}
  template:
    metadata: {labels: {app: node-exporter}}
    spec:
      hostNetwork: true
      hostPID: true
      containers:
      - name: node-exporter
        image: xebec.local/node-exporter:1
        args: [--path.rootfs=/host, --no-collector.systemd, --no-collector.textfile]
        ports: [{containerPort: 9100}]
        resources: {requests: {cpu: 100m}}
        livenessProbe: {httpGet: {path: /, port: 9100}}
        volumeMounts: [{name: root, mountPath: /host, readOnly: true, mountPropagation: HostToContainer}]
      volumes: [{name: root, hostPath: {path: /}}]
