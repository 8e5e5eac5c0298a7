# Pod specs for pod_fields.rs. Each field must matter in one of them. The ConfigMap `m` and the Secret `s` have the key `k`, the host path
# DIR has the file `env`, and PORT is an HTTP server's on 127.0.0.3. The ClusterTrustBundles `a` and `b` of signer `s` have their names as label `k`.
- {hostname: h, subdomain: s, setHostnameAsFQDN: true, hostAliases: [{ip: 192.0.2.1, hostnames: [a]}], shareProcessNamespace: true}
- {hostnameOverride: h, hostIPC: true, hostPID: true, activeDeadlineSeconds: 900, terminationGracePeriodSeconds: 5, restartPolicy: Never}
- {hostNetwork: true, overhead: {cpu: "1"}, priority: 2000000000, priorityClassName: system-node-critical, enableServiceLinks: false}
- {dnsPolicy: None, dnsConfig: {nameservers: [192.0.2.1], searches: [a], options: [{name: ndots, value: "1"}]}}
- {readinessGates: [{conditionType: g}], nodeSelector: {a: b}, resources: {requests: {cpu: "1"}, limits: {cpu: "2"}}}
- {hostUsers: false}
- {os: {name: windows}}
- {os: {name: linux}}
- {securityContext: {supplementalGroupsPolicy: Strict}}
- {securityContext: {runAsNonRoot: true}}
- securityContext:
    runAsUser: 1
    runAsGroup: 2
    fsGroup: 3
    supplementalGroups: [4]
    sysctls: [{name: kernel.shm_rmid_forced, value: "1"}]
    seLinuxOptions: {user: u, role: r, type: t, level: l}
    seccompProfile: {type: Localhost, localhostProfile: p}
    appArmorProfile: {type: Localhost, localhostProfile: p}
- ephemeralContainers: [{name: e, image: "app:1", targetContainerName: nobody}]
- containers: [{securityContext: {runAsNonRoot: true}}]
- containers: [{image: "absent:1", imagePullPolicy: Never}]
- containers:
  - securityContext:
      runAsUser: 1
      runAsGroup: 2
      privileged: true
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      procMount: Unmasked
      capabilities: {add: [A], drop: [B]}
      seLinuxOptions: {level: l}
      seccompProfile: {type: RuntimeDefault}
      appArmorProfile: {type: Unconfined}
- containers:
  - name: other
    command: [a]
    args: [b]
    workingDir: /w
    stdin: true
    stdinOnce: true
    tty: true
    terminationMessagePath: /m
    terminationMessagePolicy: FallbackToLogsOnError
    ports: [{containerPort: 1, hostPort: 2, hostIP: 192.0.2.1, protocol: UDP}]
    resources: {requests: {cpu: "1"}}
    resizePolicy: [{resourceName: cpu, restartPolicy: RestartContainer}]
    restartPolicy: Never
    restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [1]}}]
- containers:
  - ports: [{name: web, containerPort: PORT}]
    lifecycle:
      postStart: {exec: {command: [a]}}
      preStop: {httpGet: {host: 127.0.0.3, port: web, path: /p, httpHeaders: [{name: a, value: b}]}}
- containers:
  - startupProbe: {initialDelaySeconds: 900}
    readinessProbe: {periodSeconds: 2, timeoutSeconds: 2, successThreshold: 2, failureThreshold: 2}
    livenessProbe: {terminationGracePeriodSeconds: 5}
- serviceAccountName: a
  volumes: [{name: v, hostPath: {path: DIR}}]
  containers:
  - envFrom:
    - {prefix: p, configMapRef: {name: m}}
    - {secretRef: {name: s}}
    - {configMapRef: {name: x, optional: true}}
    - {secretRef: {name: x, optional: true}}
    env:
    - {name: A, value: a}
    - {name: B, valueFrom: {fieldRef: {fieldPath: spec.serviceAccountName}}}
    - {name: C, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1m}}}
    - {name: D, valueFrom: {configMapKeyRef: {name: m, key: k}}}
    - {name: E, valueFrom: {configMapKeyRef: {name: m, key: x, optional: true}}}
    - {name: F, valueFrom: {secretKeyRef: {name: s, key: k}}}
    - {name: G, valueFrom: {secretKeyRef: {name: s, key: x, optional: true}}}
    - {name: H, valueFrom: {fileKeyRef: {volumeName: v, path: env, key: k}}}
    - {name: I, valueFrom: {fileKeyRef: {volumeName: v, path: env, key: x, optional: true}}}
- volumes: [{name: v, hostPath: {path: /dev/null}}]
  containers:
  - volumeMounts: [{name: v, mountPath: /v, readOnly: true, mountPropagation: HostToContainer}]
    volumeDevices: [{name: v, devicePath: /d}]
- {volumes: [{name: v, emptyDir: {}}], containers: [{volumeMounts: [{name: v, subPath: ../x}]}]}
- {volumes: [{name: v, emptyDir: {}}], containers: [{volumeMounts: [{name: v, subPathExpr: $(X)}]}]}
- {volumes: [{name: v, emptyDir: {}}], containers: [{volumeMounts: [{name: v, recursiveReadOnly: Enabled}]}]}
- {volumes: [{name: v, image: {reference: "absent:1", pullPolicy: Never}}], containers: [{volumeMounts: [{name: v}]}]}
- volumes: [{name: v, emptyDir: {medium: Tape, sizeLimit: 1Gi}}]
- volumes: [{name: v, hostPath: {path: /, type: File}}]
- volumes: [{name: v, persistentVolumeClaim: {claimName: p-v, readOnly: true}}]
- volumes: [{name: v, ephemeral: {}}]
- containers: [{resources: {requests: {cpu: "1"}}}]
  volumes:
  - {name: a, configMap: {name: m, optional: true, defaultMode: 256, items: &items [{key: k, path: a, mode: 384}, {key: k, path: b}, {key: x}]}}
  - {name: b, secret: {secretName: s, optional: true, defaultMode: 256, items: *items}}
  - name: c
    downwardAPI:
      defaultMode: 256
      items: &fields
      - {path: a, mode: 384, fieldRef: {fieldPath: metadata.name}}
      - {path: b, resourceFieldRef: {containerName: c, resource: requests.cpu}}
  - {name: d, projected: {defaultMode: 256, sources: [{configMap: {name: m, optional: true, items: *items}}]}}
  - {name: e, projected: {sources: [{secret: {name: s, optional: true, items: *items}}]}}
  - {name: f, projected: {sources: [{downwardAPI: {items: *fields}}, {serviceAccountToken: {path: t, audience: a, expirationSeconds: 600}}]}}
- volumes:
  - name: v
    projected:
      sources:
      - clusterTrustBundle: {path: a, name: a}
      - clusterTrustBundle: {path: b, name: absent, optional: true}
      - clusterTrustBundle: {path: c, signerName: s, labelSelector: {matchLabels: {k: a}}}
      - clusterTrustBundle: {path: d, signerName: s, labelSelector: {matchExpressions: [{key: k, operator: In, values: [a]}]}}
      - podCertificate:
          signerName: s
          maxExpirationSeconds: 3600
          userAnnotations: {a: b}
          credentialBundlePath: e
          keyPath: f
          certificateChainPath: g
# Last: without its restartPolicy, which has been tried by now, it would never finish.
- initContainers: [{name: s, image: "app:1", restartPolicy: Always}]
