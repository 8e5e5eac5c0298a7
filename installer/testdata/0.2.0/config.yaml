# Xebec reads this file when its services start.
dataDir: /var/lib/xebec
logFormat: text
cluster:
  tlsSANs:
  - api.example.com
  virtualIP: "10.79.0.100"
  podCIDR: 10.244.0.0/16
  serviceCIDR: 10.43.0.0/16
  domain: cluster.local
backup:
  interval: PT6H
  retain: 28
  directory: /var/backups/xebec
  recipients: []
args:
  store: []
  apiserver: []
  scheduler: []
  controllers: []
  node: []
