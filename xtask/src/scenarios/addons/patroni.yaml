apiVersion: v1
kind: ServiceAccount
metadata: {name: patroni}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: patroni}
rules:
- {apiGroups: [""], resources: [endpoints], verbs: ["*"]}
- {apiGroups: [""], resources: [pods], verbs: [get, list, watch, patch, update]}
- {apiGroups: [""], resources: [services], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: patroni}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: patroni}
subjects: [{kind: ServiceAccount, name: patroni}]
---
# Without a selector: the primary writes its own address into the Endpoints.
apiVersion: v1
kind: Service
metadata: {name: patroni}
spec: {type: NodePort, ports: [{port: 5432, nodePort: 30432}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: patroni}
data:
  patroni.yaml: |
    scope: patroni
    kubernetes: {namespace: default, labels: {app: patroni}, use_endpoints: true, bypass_api_service: true}
    restapi: {listen: "0.0.0.0:8008"}
    bootstrap:
      dcs: {synchronous_mode: true, postgresql: {use_pg_rewind: true}}
    postgresql:
      listen: 0.0.0.0:5432
      data_dir: /data/postgres
      pgpass: /tmp/pgpass
      basebackup: {checkpoint: fast}
      authentication: {superuser: {username: postgres}, replication: {username: standby}}
      pg_hba: [host all all all scram-sha-256, host replication standby all scram-sha-256]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: patroni}
spec:
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: patroni}}
  template:
    metadata: {labels: {app: patroni, cluster-name: patroni}}
    spec:
      serviceAccountName: patroni
      # PostgreSQL rejects a data directory that its group may write.
      securityContext: {fsGroup: 65534, fsGroupChangePolicy: OnRootMismatch}
      containers:
      - name: patroni
        image: xebec.local/patroni:1
        args: [/config/patroni.yaml]
        env:
        - {name: PATRONI_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: PATRONI_KUBERNETES_POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: PATRONI_RESTAPI_CONNECT_ADDRESS, value: "$(PATRONI_KUBERNETES_POD_IP):8008"}
        - {name: PATRONI_POSTGRESQL_CONNECT_ADDRESS, value: "$(PATRONI_KUBERNETES_POD_IP):5432"}
        - {name: PATRONI_SUPERUSER_PASSWORD, valueFrom: {secretKeyRef: {name: patroni, key: password}}}
        - {name: PATRONI_REPLICATION_PASSWORD, valueFrom: {secretKeyRef: {name: patroni, key: password}}}
        resources: {requests: {cpu: 200m}}
        readinessProbe: {httpGet: {path: /readiness, port: 8008}, timeoutSeconds: 5}
        volumeMounts: [{name: data, mountPath: /data}, {name: config, mountPath: /config}]
      volumes: [{name: config, configMap: {name: patroni}}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: loop, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
