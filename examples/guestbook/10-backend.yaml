apiVersion: apps/v1
kind: Deployment
metadata:
  name: backend
  labels: {app: guestbook, tier: backend}
spec:
  replicas: 1
  selector:
    matchLabels: {app: guestbook, tier: backend}
  template:
    metadata:
      labels: {app: guestbook, tier: backend}
    spec:
      # busybox does not listen to SIGTERM as the first process, so waiting longer gains nothing.
      terminationGracePeriodSeconds: 1
      containers:
        - name: httpd
          image: xebec.local/busybox:1
          imagePullPolicy: IfNotPresent
          command: [httpd, -f, -p, "8080", -h, /www]
          ports:
            - {name: http, containerPort: 8080}
          env:
            - name: BACKEND_WORD
              valueFrom: {secretKeyRef: {name: guestbook, key: word}}
          readinessProbe:
            tcpSocket: {port: http}
            periodSeconds: 1
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          volumeMounts:
            - {name: scripts, mountPath: /www/cgi-bin}
            - {name: data, mountPath: /data}
      volumes:
        - name: scripts
          configMap:
            name: guestbook
            defaultMode: 0755
            items: [{key: backend.cgi, path: entries}]
        - name: data
          persistentVolumeClaim: {claimName: entries}
---
# The default StorageClass keeps the entries on one node, so the back end runs only there.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: entries
  labels: {app: guestbook, tier: backend}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: backend
  labels: {app: guestbook, tier: backend}
spec:
  selector: {app: guestbook, tier: backend}
  ports:
    - {name: http, port: 8080, targetPort: http}
