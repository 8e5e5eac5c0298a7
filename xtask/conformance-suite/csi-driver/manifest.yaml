# VOLUMES_DIR stands for a directory that all nodes see.
apiVersion: v1
kind: Namespace
metadata: {name: csi}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: loop.xebec.test}
spec: {podInfoOnMount: true, fsGroupPolicy: File, volumeLifecycleModes: [Persistent, Ephemeral]}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: loop}
provisioner: loop.xebec.test
allowVolumeExpansion: true
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: csi-sidecars}
rules:
- {apiGroups: ["", storage.k8s.io], resources: [nodes, csinodes, storageclasses], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [events, persistentvolumes, persistentvolumeclaims, persistentvolumeclaims/status], verbs: ["*"]}
- {apiGroups: [storage.k8s.io], resources: [volumeattachments, volumeattachments/status], verbs: [get, list, watch, patch]}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: controller, namespace: csi}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: csi-sidecars}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: csi-sidecars}
subjects: [{kind: ServiceAccount, name: controller, namespace: csi}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: controller, namespace: csi}
spec:
  selector: {matchLabels: {app: controller}}
  template:
    metadata: {labels: {app: controller}}
    spec:
      serviceAccountName: controller
      containers:
      - name: driver
        image: localhost:5000/csi-driver:latest
        securityContext: {privileged: true}
        resources: {requests: {cpu: 100m}}
        volumeMounts: [{name: volumes, mountPath: /volumes}, {name: dev, mountPath: /dev}]
        # The default is below /dev, which is the machine's here.
        terminationMessagePath: /tmp/termination-log
      volumes:
      - {name: volumes, hostPath: {path: VOLUMES_DIR, type: Directory}}
      - {name: dev, hostPath: {path: /dev}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: node, namespace: csi}
spec:
  selector: {matchLabels: {app: node}}
  template:
    metadata: {labels: {app: node}}
    spec:
      containers:
      - name: driver
        image: localhost:5000/csi-driver:latest
        args: [--node=$(NODE)]
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        securityContext: {privileged: true}
        resources: {requests: {cpu: 100m}}
        volumeMounts:
        - {name: volumes, mountPath: /volumes}
        - {name: dev, mountPath: /dev}
        - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
        terminationMessagePath: /tmp/termination-log
      volumes:
      - {name: volumes, hostPath: {path: VOLUMES_DIR, type: Directory}}
      - {name: dev, hostPath: {path: /dev}}
      - {name: kubelet, hostPath: {path: /var/lib/kubelet, type: Directory}}
