{{- if not .Values.storage.className }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- $name := printf "%s-%s-%d" $.Release.Namespace $.Release.Name $ordinal }}
---
# The reference cluster's nodes share one file system, so the path is the same directory on each of them.
apiVersion: v1
kind: PersistentVolume
metadata:
  name: {{ $name }}
  labels: {{- include "notebook.labels" $ | nindent 4 }}
spec:
  capacity: {storage: {{ $.Values.storage.size }}}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  # Reserved for the claim that the StatefulSet creates for this replica.
  claimRef:
    namespace: {{ $.Release.Namespace }}
    name: data-{{ $.Release.Name }}-{{ $ordinal }}
  hostPath:
    path: {{ $.Values.storage.hostPath }}/{{ $name }}
    type: DirectoryOrCreate
{{- end }}
{{- end }}
