apiVersion: apps/v1
kind: Deployment
metadata:
  name: frontend
  labels: {app: guestbook, tier: frontend}
spec:
  replicas: 3
  selector:
    matchLabels: {app: guestbook, tier: frontend}
  template:
    metadata:
      labels: {app: guestbook, tier: frontend}
    spec:
      # busybox does not listen to SIGTERM as the first process, so waiting longer gains nothing.
      terminationGracePeriodSeconds: 1
      # A node that is gone for five seconds is given up; the default is five minutes.
      tolerations:
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
      containers:
        - name: httpd
          image: xebec.local/busybox:1
          imagePullPolicy: IfNotPresent
          command: [httpd, -f, -v, -p, "80", -h, /www]
          ports:
            - {name: http, containerPort: 80}
          env:
            - name: GREETING
              valueFrom: {configMapKeyRef: {name: guestbook, key: greeting}}
            - name: BACKEND_WORD
              valueFrom: {secretKeyRef: {name: guestbook, key: word}}
          readinessProbe:
            tcpSocket: {port: http}
            periodSeconds: 1
          livenessProbe:
            tcpSocket: {port: http}
            periodSeconds: 10
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          volumeMounts:
            - {name: scripts, mountPath: /www/cgi-bin}
      volumes:
        - name: scripts
          configMap:
            name: guestbook
            defaultMode: 0755
            items: [{key: frontend.cgi, path: guestbook}]
---
apiVersion: v1
kind: Service
metadata:
  name: frontend
  labels: {app: guestbook, tier: frontend}
spec:
  type: LoadBalancer
  selector: {app: guestbook, tier: frontend}
  ports:
    - {name: http, port: 80, targetPort: http, nodePort: 30080}
