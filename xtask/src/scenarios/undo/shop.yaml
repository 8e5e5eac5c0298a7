apiVersion: v1
kind: Service
metadata: {name: postgres}
spec: {type: NodePort, selector: {app: postgres}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres}
spec:
  selector: {matchLabels: {app: postgres}}
  template:
    metadata: {labels: {app: postgres}}
    spec:
      securityContext: {fsGroup: 65534, fsGroupChangePolicy: OnRootMismatch}
      containers:
      - name: postgres
        image: localhost:5000/postgres:1
        command:
        - sh
        - -ec
        - |
          if [ ! -e $PGDATA ]; then
            initdb --username=postgres --pwfile=/secret/password --auth=scram-sha-256 --no-sync
            echo host all all all scram-sha-256 >>$PGDATA/pg_hba.conf
          fi
          chmod 700 $PGDATA
          exec postgres -h 0.0.0.0 -k /tmp
        env: [{name: PGDATA, value: /data/postgres}]
        readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 1, timeoutSeconds: 5}
        volumeMounts: [{name: data, mountPath: /data}, {name: secret, mountPath: /secret}]
      volumes: [{name: secret, secret: {secretName: postgres}}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
