# A hook that fails the release unless every replica serves the current greeting under its own DNS name.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-check
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 120
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
        - name: check
          image: {{ .Values.image }}
          imagePullPolicy: IfNotPresent
          command:
            - sh
            - -ec
            - |
              for ordinal in $(seq 0 {{ sub (int .Values.replicas) 1 }}); do
                url=http://{{ .Release.Name }}-$ordinal.{{ .Release.Name }}:8080/
                until [ "$(timeout 3 wget -qO- "$url")" = "$GREETING" ]; do sleep 1; done
                echo "$url serves the greeting"
              done
          env:
            - {name: GREETING, value: {{ .Values.greeting | quote }}}
