apiVersion: examples.xebec.io/v1
kind: Note
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "notebook.labels" . | nindent 4 }}
spec:
  text: {{ .Values.greeting | quote }}
