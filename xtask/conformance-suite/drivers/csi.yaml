# What the driver in ../csi-driver can do, for the external storage suite.
StorageClass: {FromExistingClassName: loop}
InlineVolumes: [{Attributes: {}}]
DriverInfo:
  Name: loop.xebec.test
  SupportedSizeRange: {Min: 1Gi}
  SupportedMountOption: {noatime: {}}
  TopologyKeys: [loop.xebec.test/zone]
  Capabilities:
    block: true
    controllerExpansion: true
    exec: true
    fsGroup: true
    multiplePVsSameID: true
    multipods: true
    nodeExpansion: true
    persistence: true
    readWriteOncePod: true
    topology: true
    volumeLimits: true
