apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "notebook.labels" . | nindent 4 }}
spec:
  # Headless: each pod gets a DNS name, POD.SERVICE.
  clusterIP: None
  selector: {{- include "notebook.labels" . | nindent 4 }}
  ports:
    - {name: http, port: 8080, targetPort: http}
