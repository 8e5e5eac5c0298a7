apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: widget}
spec:
  selectors:
    - cel: {expression: 'device.driver == "widget.example.com"'}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: widget}
spec:
  spec:
    devices:
      requests:
        - name: one
          exactly:
            deviceClassName: widget
            selectors:
              - cel: {expression: 'cel.bind(widget, device.attributes["widget.example.com"], widget.index > 0)'}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: user, labels: {app: user}}
spec:
  replicas: 8
  selector: {matchLabels: {app: user}}
  template:
    metadata: {labels: {app: user}}
    spec:
      terminationGracePeriodSeconds: 1
      resourceClaims:
        - {name: widget, resourceClaimTemplateName: widget}
      initContainers:
        - name: without-claim
          image: xebec.local/busybox:1
          command: [sh, -c, 'test ! -e /dev/widget']
      containers:
        - name: user
          image: xebec.local/busybox:1
          command: [sh, -c, 'test -c /dev/widget && head -c 1 /dev/widget >/dev/null && echo $WIDGET && exec sleep 3600']
          resources: {claims: [{name: widget}]}
