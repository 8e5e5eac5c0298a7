apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "notebook.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {{- include "notebook.labels" . | nindent 6 }}
  # The claims go with their pods, so that `helm uninstall` can delete the volumes bound to them.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}
  template:
    metadata:
      labels: {{- include "notebook.labels" . | nindent 8 }}
    spec:
      # As PID 1, busybox ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      containers:
        - name: httpd
          image: {{ .Values.image }}
          imagePullPolicy: IfNotPresent
          command:
            - sh
            - -ec
            - |
              echo "$GREETING" > /data/index.html
              echo "$GREETING" >> /data/history.txt
              exec httpd -f -p 8080 -h /data
          env:
            - {name: GREETING, value: {{ .Values.greeting | quote }}}
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /index.html, port: http}
            periodSeconds: 1
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        storageClassName: {{ .Values.storage.className | quote }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
