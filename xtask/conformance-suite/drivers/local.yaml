# What the class `local` can do, for the external storage suite.
StorageClass: {FromExistingClassName: local}
DriverInfo:
  Name: local.xebec.io
  SupportedSizeRange: {Min: 1Gi}
  SupportedMountOption: {noatime: {}}
  TopologyKeys: [kubernetes.io/hostname]
  Capabilities:
    exec: true
    fsGroup: true
    multipods: true
    persistence: true
    readWriteOncePod: true
    singleNodeVolume: true
