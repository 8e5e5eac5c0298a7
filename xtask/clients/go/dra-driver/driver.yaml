# Applied once for each node. It is no DaemonSet, because the reference cluster's nodes have different kubelet directories.
apiVersion: v1
kind: ServiceAccount
metadata: {name: driver}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: driver}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
  - {apiGroups: [resource.k8s.io], resources: [resourceclaims], verbs: [get]}
  - {apiGroups: [resource.k8s.io], resources: [resourceslices], verbs: [list, watch, create, update, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: driver}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: driver}
subjects:
  - {kind: ServiceAccount, namespace: default, name: driver}
---
apiVersion: v1
kind: Pod
metadata: {name: "driver-{node}", labels: {app: driver}}
spec:
  nodeName: "{node}"
  serviceAccountName: driver
  containers:
    - name: driver
      image: localhost:5000/dra-driver:1
      env:
        - {name: NODE_NAME, value: "{node}"}
        - {name: PLUGIN_DIR, value: &plugin "/var/lib/xebec/cluster/{node}/kubelet/plugins/widget.example.com"}
      volumeMounts:
        - {name: plugin, mountPath: *plugin}
        - {name: registry, mountPath: /var/lib/kubelet/plugins_registry}
        - {name: cdi, mountPath: /var/run/cdi}
  volumes:
    - {name: plugin, hostPath: {path: *plugin, type: DirectoryOrCreate}}
    - {name: registry, hostPath: {path: "/var/lib/xebec/cluster/{node}/kubelet/plugins_registry"}}
    - {name: cdi, hostPath: {path: /var/run/cdi, type: DirectoryOrCreate}}
