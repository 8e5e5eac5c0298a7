# CRDs for the kinds of the Gateway API v1.5, standard channel, that Traefik reads. The schemas are Xebec's own: they have the
# API's fields, types and defaults, but no descriptions and fewer rules than the Gateway API project's.
#
# Each is created only if it is missing. To use the project's CRDs, put its standard-install.yaml beside this file.
apiVersion: v1
kind: List
# Parts that the items share.
definitions:
  string: &string {type: string, maxLength: 4096}
  name: &name {type: string, minLength: 1, maxLength: 253}
  strings: &strings {type: array, maxItems: 64, items: *string}
  stringMap: &stringMap {type: object, additionalProperties: *string}
  count: &count {type: integer, minimum: 0, maximum: 2147483647}
  port: &port {type: integer, minimum: 1, maximum: 65535}
  hostname: &hostname {type: string, maxLength: 253, pattern: '^(\*\.)?[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'}
  hostnames: &hostnames {type: array, maxItems: 16, items: *hostname}
  duration: &duration {type: string, pattern: '^([0-9]+(h|m|s|ms))+$'}
  headerName: &headerName {type: string, maxLength: 256, pattern: '^[!#-''*+.0-9A-Z^-z|~-]+$'}
  conditions: &conditions
    type: array
    maxItems: 8
    items:
      type: object
      required: [type, status, reason, message, lastTransitionTime]
      properties:
        type: *string
        status: {type: string, enum: ["True", "False", Unknown]}
        reason: *string
        message: {type: string}
        lastTransitionTime: {type: string, format: date-time}
        observedGeneration: {type: integer, format: int64}
  localReference: &localReference
    type: object
    required: [group, kind, name]
    properties: {group: *string, kind: *name, name: *name}
  reference: &reference
    type: object
    required: [group, kind, name]
    properties: {group: *string, kind: *name, name: *name, namespace: *name}
  secretReference: &secretReference
    type: object
    required: [name]
    properties:
      group: {type: string, default: ""}
      kind: {type: string, default: Secret}
      name: *name
      namespace: *name
  parentReference: &parentReference
    type: object
    required: [name]
    properties:
      group: {type: string, default: gateway.networking.k8s.io}
      kind: {type: string, default: Gateway}
      name: *name
      namespace: *name
      sectionName: *name
      port: *port
  parentReferences: &parentReferences {type: array, maxItems: 32, items: *parentReference}
  backendFields: &backendFields
    group: {type: string, default: ""}
    kind: {type: string, default: Service}
    name: *name
    namespace: *name
    port: *port
  weight: &weight {type: integer, minimum: 0, maximum: 1000000, default: 1}
  selector: &selector
    type: object
    properties:
      matchLabels: *stringMap
      matchExpressions:
        type: array
        maxItems: 64
        items:
          type: object
          required: [key, operator]
          properties:
            key: *string
            operator: *string
            values: {type: array, items: *string}
  routeKinds: &routeKinds
    type: array
    maxItems: 8
    items:
      type: object
      required: [kind]
      properties:
        group: {type: string, default: gateway.networking.k8s.io}
        kind: *name
  addresses: &addresses
    type: array
    maxItems: 64
    items:
      type: object
      properties:
        type: {type: string, default: IPAddress}
        value: *string
  clientValidation: &clientValidation
    type: object
    properties:
      validation:
        type: object
        required: [caCertificateRefs]
        properties:
          caCertificateRefs: {type: array, maxItems: 16, items: *reference}
          mode: {type: string, enum: [AllowValidOnly, AllowInsecureFallback], default: AllowValidOnly}
  matchType: &matchType {type: string, enum: [Exact, RegularExpression], default: Exact}
  valueMatches: &valueMatches
    type: array
    maxItems: 16
    items:
      type: object
      required: [name, value]
      properties: {type: *matchType, name: *headerName, value: *string}
  headers: &headers
    type: array
    maxItems: 16
    items:
      type: object
      required: [name, value]
      properties: {name: *headerName, value: *string}
  headerModifier: &headerModifier
    type: object
    properties: {set: *headers, add: *headers, remove: *strings}
  pathModifier: &pathModifier
    type: object
    required: [type]
    properties:
      type: {type: string, enum: [ReplaceFullPath, ReplacePrefixMatch]}
      replaceFullPath: *string
      replacePrefixMatch: *string
    x-kubernetes-validations:
      - rule: "has(self.replaceFullPath) == (self.type == 'ReplaceFullPath')"
        message: replaceFullPath goes with the type ReplaceFullPath
      - rule: "has(self.replacePrefixMatch) == (self.type == 'ReplacePrefixMatch')"
        message: replacePrefixMatch goes with the type ReplacePrefixMatch
  mirror: &mirror
    type: object
    required: [backendRef]
    properties:
      backendRef: {type: object, required: [name], properties: *backendFields}
      percent: {type: integer, minimum: 0, maximum: 100}
      fraction:
        type: object
        required: [numerator]
        properties:
          numerator: *count
          denominator: {<<: *count, minimum: 1, default: 100}
  grpcFilters: &grpcFilters
    type: array
    maxItems: 16
    items:
      type: object
      required: [type]
      properties:
        type: {type: string, enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestMirror, ExtensionRef]}
        requestHeaderModifier: *headerModifier
        responseHeaderModifier: *headerModifier
        requestMirror: *mirror
        extensionRef: *localReference
      x-kubernetes-validations:
        - rule: "has(self.requestHeaderModifier) == (self.type == 'RequestHeaderModifier')"
          message: requestHeaderModifier goes with the type RequestHeaderModifier
        - rule: "has(self.responseHeaderModifier) == (self.type == 'ResponseHeaderModifier')"
          message: responseHeaderModifier goes with the type ResponseHeaderModifier
        - rule: "has(self.requestMirror) == (self.type == 'RequestMirror')"
          message: requestMirror goes with the type RequestMirror
        - rule: "has(self.extensionRef) == (self.type == 'ExtensionRef')"
          message: extensionRef goes with the type ExtensionRef
  httpFilters: &httpFilters
    type: array
    maxItems: 16
    items:
      type: object
      required: [type]
      properties:
        type: {type: string, enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestMirror, ExtensionRef, RequestRedirect, URLRewrite, CORS]}
        requestHeaderModifier: *headerModifier
        responseHeaderModifier: *headerModifier
        requestMirror: *mirror
        extensionRef: *localReference
        requestRedirect:
          type: object
          properties:
            scheme: {type: string, enum: [http, https]}
            hostname: *hostname
            path: *pathModifier
            port: *port
            statusCode: {type: integer, enum: [301, 302, 303, 307, 308], default: 302}
        urlRewrite:
          type: object
          properties: {hostname: *hostname, path: *pathModifier}
        cors:
          type: object
          properties:
            allowOrigins: *strings
            allowMethods: *strings
            allowHeaders: *strings
            exposeHeaders: *strings
            allowCredentials: {type: boolean}
            maxAge: {<<: *count, default: 5}
      x-kubernetes-validations:
        - rule: "has(self.requestHeaderModifier) == (self.type == 'RequestHeaderModifier')"
          message: requestHeaderModifier goes with the type RequestHeaderModifier
        - rule: "has(self.responseHeaderModifier) == (self.type == 'ResponseHeaderModifier')"
          message: responseHeaderModifier goes with the type ResponseHeaderModifier
        - rule: "has(self.requestMirror) == (self.type == 'RequestMirror')"
          message: requestMirror goes with the type RequestMirror
        - rule: "has(self.extensionRef) == (self.type == 'ExtensionRef')"
          message: extensionRef goes with the type ExtensionRef
        - rule: "has(self.requestRedirect) == (self.type == 'RequestRedirect')"
          message: requestRedirect goes with the type RequestRedirect
        - rule: "has(self.urlRewrite) == (self.type == 'URLRewrite')"
          message: urlRewrite goes with the type URLRewrite
        - rule: "has(self.cors) == (self.type == 'CORS')"
          message: cors goes with the type CORS
  routeStatus: &routeStatus
    type: object
    properties:
      parents:
        type: array
        maxItems: 32
        items:
          type: object
          required: [parentRef, controllerName]
          properties: {parentRef: *parentReference, controllerName: *name, conditions: *conditions}
  age: &age {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
  routeColumns: &routeColumns
    - {name: Hostnames, type: string, jsonPath: .spec.hostnames}
    - *age
  metadata: &metadata
    labels: {addonmanager.kubernetes.io/mode: EnsureExists}
    annotations: {api-approved.kubernetes.io: "unapproved, Xebec's schemas for the Gateway API v1.5"}
items:
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {<<: *metadata, name: gatewayclasses.gateway.networking.k8s.io}
    spec:
      group: gateway.networking.k8s.io
      names: {kind: GatewayClass, plural: gatewayclasses, shortNames: [gc], categories: [gateway-api]}
      scope: Cluster
      versions:
        - &GatewayClass
          name: v1
          served: true
          storage: true
          subresources: {status: {}}
          additionalPrinterColumns:
            - {name: Controller, type: string, jsonPath: '.spec.controllerName'}
            - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status'}
            - *age
          schema:
            openAPIV3Schema:
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  required: [controllerName]
                  properties: {controllerName: *name, description: *string, parametersRef: *reference}
                status:
                  type: object
                  properties:
                    conditions: *conditions
                    supportedFeatures:
                      type: array
                      maxItems: 64
                      items:
                        type: object
                        required: [name]
                        properties: {name: *name}
        - {<<: *GatewayClass, name: v1beta1, storage: false}
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {<<: *metadata, name: gateways.gateway.networking.k8s.io}
    spec:
      group: gateway.networking.k8s.io
      names: {kind: Gateway, plural: gateways, shortNames: [gtw], categories: [gateway-api]}
      scope: Namespaced
      versions:
        - &Gateway
          name: v1
          served: true
          storage: true
          subresources: {status: {}}
          additionalPrinterColumns:
            - {name: Class, type: string, jsonPath: '.spec.gatewayClassName'}
            - {name: Address, type: string, jsonPath: '.status.addresses[*].value'}
            - {name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].status'}
            - *age
          schema:
            openAPIV3Schema:
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  required: [gatewayClassName, listeners]
                  properties:
                    gatewayClassName: *name
                    listeners:
                      type: array
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [name]
                      minItems: 1
                      maxItems: 64
                      items:
                        type: object
                        required: [name, port, protocol]
                        properties:
                          name: *name
                          hostname: *hostname
                          port: *port
                          protocol: *name
                          tls:
                            type: object
                            properties:
                              mode: {type: string, enum: [Terminate, Passthrough], default: Terminate}
                              certificateRefs: {type: array, maxItems: 64, items: *secretReference}
                              options: *stringMap
                          allowedRoutes:
                            type: object
                            default: {namespaces: {from: Same}}
                            properties:
                              kinds: *routeKinds
                              namespaces:
                                type: object
                                default: {from: Same}
                                properties:
                                  from: {type: string, enum: [All, Selector, Same], default: Same}
                                  selector: *selector
                    addresses: *addresses
                    infrastructure:
                      type: object
                      properties: {labels: *stringMap, annotations: *stringMap, parametersRef: *localReference}
                    allowedListeners:
                      type: object
                      properties:
                        namespaces:
                          type: object
                          default: {from: None}
                          properties:
                            from: {type: string, enum: [All, Selector, Same, None], default: None}
                            selector: *selector
                    tls:
                      type: object
                      properties:
                        backend:
                          type: object
                          properties: {clientCertificateRef: *secretReference}
                        frontend:
                          type: object
                          required: [default]
                          properties:
                            default: *clientValidation
                            perPort:
                              type: array
                              maxItems: 64
                              items:
                                type: object
                                required: [port, tls]
                                properties: {port: *port, tls: *clientValidation}
                status:
                  type: object
                  properties:
                    addresses: *addresses
                    attachedListenerSets: *count
                    conditions: *conditions
                    listeners:
                      type: array
                      maxItems: 64
                      items:
                        type: object
                        required: [name]
                        properties:
                          name: *name
                          attachedRoutes: *count
                          supportedKinds: *routeKinds
                          conditions: *conditions
        - {<<: *Gateway, name: v1beta1, storage: false}
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {<<: *metadata, name: httproutes.gateway.networking.k8s.io}
    spec:
      group: gateway.networking.k8s.io
      names: {kind: HTTPRoute, plural: httproutes, categories: [gateway-api]}
      scope: Namespaced
      versions:
        - &HTTPRoute
          name: v1
          served: true
          storage: true
          subresources: {status: {}}
          additionalPrinterColumns: *routeColumns
          schema:
            openAPIV3Schema:
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  properties:
                    parentRefs: *parentReferences
                    hostnames: *hostnames
                    rules:
                      type: array
                      maxItems: 16
                      default: [{matches: [{path: {type: PathPrefix, value: /}}]}]
                      items:
                        type: object
                        properties:
                          name: *name
                          matches:
                            type: array
                            maxItems: 64
                            default: [{path: {type: PathPrefix, value: /}}]
                            items:
                              type: object
                              properties:
                                path:
                                  type: object
                                  default: {type: PathPrefix, value: /}
                                  properties:
                                    type: {type: string, enum: [Exact, PathPrefix, RegularExpression], default: PathPrefix}
                                    value: {type: string, default: /}
                                method: {type: string, enum: [GET, HEAD, POST, PUT, DELETE, CONNECT, OPTIONS, TRACE, PATCH]}
                                headers: *valueMatches
                                queryParams: *valueMatches
                          filters: *httpFilters
                          backendRefs:
                            type: array
                            maxItems: 16
                            items:
                              type: object
                              required: [name]
                              properties: {<<: *backendFields, weight: *weight, filters: *httpFilters}
                          timeouts:
                            type: object
                            properties: {request: *duration, backendRequest: *duration}
                status: *routeStatus
        - {<<: *HTTPRoute, name: v1beta1, storage: false}
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {<<: *metadata, name: grpcroutes.gateway.networking.k8s.io}
    spec:
      group: gateway.networking.k8s.io
      names: {kind: GRPCRoute, plural: grpcroutes, categories: [gateway-api]}
      scope: Namespaced
      versions:
        - name: v1
          served: true
          storage: true
          subresources: {status: {}}
          additionalPrinterColumns: *routeColumns
          schema:
            openAPIV3Schema:
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  properties:
                    parentRefs: *parentReferences
                    hostnames: *hostnames
                    rules:
                      type: array
                      maxItems: 16
                      items:
                        type: object
                        properties:
                          name: *name
                          matches:
                            type: array
                            maxItems: 64
                            items:
                              type: object
                              properties:
                                method:
                                  type: object
                                  properties: {type: *matchType, service: *string, method: *string}
                                  # A controller may put exact names into its own rules unescaped.
                                  anyOf:
                                    - properties:
                                        service: {pattern: '^\.?[A-Za-z_]\w*(\.[A-Za-z_]\w*)*$'}
                                        method: {pattern: '^[A-Za-z_]\w*$'}
                                    - properties: {type: {enum: [RegularExpression]}}
                                headers: *valueMatches
                          filters: *grpcFilters
                          backendRefs:
                            type: array
                            maxItems: 16
                            items:
                              type: object
                              required: [name]
                              properties: {<<: *backendFields, weight: *weight, filters: *grpcFilters}
                status: *routeStatus
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {<<: *metadata, name: tlsroutes.gateway.networking.k8s.io}
    spec:
      group: gateway.networking.k8s.io
      names: {kind: TLSRoute, plural: tlsroutes, categories: [gateway-api]}
      scope: Namespaced
      versions:
        - name: v1
          served: true
          storage: true
          subresources: {status: {}}
          additionalPrinterColumns: *routeColumns
          schema:
            openAPIV3Schema:
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  required: [hostnames, rules]
                  properties:
                    parentRefs: *parentReferences
                    hostnames: *hostnames
                    rules:
                      type: array
                      maxItems: 16
                      items:
                        type: object
                        required: [backendRefs]
                        properties:
                          name: *name
                          backendRefs:
                            type: array
                            maxItems: 16
                            items:
                              type: object
                              required: [name]
                              properties: {<<: *backendFields, weight: *weight}
                status: *routeStatus
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {<<: *metadata, name: referencegrants.gateway.networking.k8s.io}
    spec:
      group: gateway.networking.k8s.io
      names: {kind: ReferenceGrant, plural: referencegrants, shortNames: [refgrant], categories: [gateway-api]}
      scope: Namespaced
      versions:
        - &ReferenceGrant
          name: v1
          served: true
          storage: true
          schema:
            openAPIV3Schema:
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  required: [from, to]
                  properties:
                    from:
                      type: array
                      maxItems: 16
                      items:
                        type: object
                        required: [group, kind, namespace]
                        properties: {group: *string, kind: *name, namespace: *name}
                    to:
                      type: array
                      maxItems: 16
                      items:
                        type: object
                        required: [group, kind]
                        properties: {group: *string, kind: *name, name: *name}
        - {<<: *ReferenceGrant, name: v1beta1, storage: false}
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {<<: *metadata, name: backendtlspolicies.gateway.networking.k8s.io}
    spec:
      group: gateway.networking.k8s.io
      names: {kind: BackendTLSPolicy, plural: backendtlspolicies, shortNames: [btlspolicy], categories: [gateway-api]}
      scope: Namespaced
      versions:
        - name: v1
          served: true
          storage: true
          subresources: {status: {}}
          schema:
            openAPIV3Schema:
              type: object
              required: [spec]
              properties:
                spec:
                  type: object
                  required: [targetRefs, validation]
                  properties:
                    targetRefs:
                      type: array
                      maxItems: 16
                      items:
                        type: object
                        required: [group, kind, name]
                        properties: {group: *string, kind: *name, name: *name, sectionName: *name}
                    options: *stringMap
                    validation:
                      type: object
                      required: [hostname]
                      properties:
                        hostname: *hostname
                        caCertificateRefs: {type: array, maxItems: 8, items: *localReference}
                        wellKnownCACertificates: *name
                        subjectAltNames:
                          type: array
                          maxItems: 5
                          items:
                            type: object
                            required: [type]
                            properties:
                              type: {type: string, enum: [Hostname, URI]}
                              hostname: *hostname
                              uri: *name
                status:
                  type: object
                  properties:
                    ancestors:
                      type: array
                      maxItems: 16
                      items:
                        type: object
                        required: [ancestorRef, controllerName]
                        properties: {ancestorRef: *parentReference, controllerName: *name, conditions: *conditions}
