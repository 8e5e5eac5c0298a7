# The operator, its CRD and its webhooks. Replace CA_BUNDLE, TLS_CRT and TLS_KEY with the base64 of a CA, and of a certificate
# for greeter.greeter.svc and its key.
apiVersion: v1
kind: Namespace
metadata: {name: greeter}
---
apiVersion: v1
kind: Secret
metadata: {name: greeter-tls, namespace: greeter}
type: kubernetes.io/tls
data: {tls.crt: TLS_CRT, tls.key: TLS_KEY}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: greeter, namespace: greeter}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: greeter}
rules:
  - {apiGroups: [greeter.example.com], resources: [greetings], verbs: [get, list, watch]}
  - {apiGroups: [greeter.example.com], resources: [greetings/status, greetings/finalizers], verbs: [update]}
  - {apiGroups: [""], resources: [configmaps], verbs: [get, list, watch, create, update]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [greeter], verbs: [get, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: greeter}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: greeter}
subjects: [{kind: ServiceAccount, name: greeter, namespace: greeter}]
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: greetings.greeter.example.com}
spec:
  group: greeter.example.com
  scope: Namespaced
  names: {kind: Greeting, plural: greetings}
  conversion:
    strategy: Webhook
    webhook:
      conversionReviewVersions: [v1]
      clientConfig: {caBundle: CA_BUNDLE, service: {namespace: greeter, name: greeter, path: /convert}}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns: [{name: Text, type: string, jsonPath: .status.text}]
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec: {type: object, properties: {recipient: {type: string}, salutation: {type: string}}}
            status: {type: object, properties: {text: {type: string}}}
    - name: v1alpha1
      served: true
      storage: false
      subresources: {status: {}}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec: {type: object, properties: {who: {type: string}, word: {type: string}}}
            status: {type: object, properties: {text: {type: string}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: greeter, namespace: greeter}
spec:
  replicas: 2
  selector: {matchLabels: {app: greeter}}
  template:
    metadata: {labels: {app: greeter}}
    spec:
      serviceAccountName: greeter
      containers:
        - name: operator
          image: localhost:5000/greeter:1
          readinessProbe: {httpGet: {path: /readyz, port: 8081}, periodSeconds: 1}
          volumeMounts: [{name: tls, mountPath: /tmp/k8s-webhook-server/serving-certs, readOnly: true}]
      volumes: [{name: tls, secret: {secretName: greeter-tls}}]
---
apiVersion: v1
kind: Service
metadata: {name: greeter, namespace: greeter}
spec:
  selector: {app: greeter}
  ports: [{port: 443, targetPort: 9443}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: greeter}
webhooks:
  - name: default.greeter.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    rules: [{apiGroups: [greeter.example.com], apiVersions: [v1], resources: [greetings], operations: [CREATE, UPDATE]}]
    clientConfig:
      caBundle: CA_BUNDLE
      service: {namespace: greeter, name: greeter, path: /mutate-greeter-example-com-v1-greeting}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: greeter}
webhooks:
  - name: validate.greeter.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    rules: [{apiGroups: [greeter.example.com], apiVersions: [v1], resources: [greetings], operations: [CREATE, UPDATE]}]
    clientConfig:
      caBundle: CA_BUNDLE
      service: {namespace: greeter, name: greeter, path: /validate-greeter-example-com-v1-greeting}
