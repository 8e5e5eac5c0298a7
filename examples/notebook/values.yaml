# The reference cluster's nodes have this image without a registry.
image: xebec.local/busybox:1
replicas: 2
# The text of /index.html. Changing it restarts the pods, one at a time.
greeting: Hello from Xebec

storage:
  size: 16Mi
  # A dynamic provisioner's StorageClass. If empty, the chart creates one hostPath volume per replica.
  className: ""
  # The directory on the nodes under which those volumes are created.
  hostPath: /var/lib/xebec/examples
