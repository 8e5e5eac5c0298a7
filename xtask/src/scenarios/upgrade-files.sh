# What an operator has edited on every master.
set -e
cd /etc/xebec
cat >config.yaml <<YAML
cluster: {tlsSANs: [api.example.com]}
backup: {retain: 7}
args:
  apiserver:
    - audit-policy-file=/etc/xebec/audit.yaml
    - audit-log-path=/var/lib/xebec/audit.log
    - service-node-port-range=20000-32767
YAML
cat >audit.yaml <<YAML
{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata, verbs: [create], resources: [{resources: [services]}]}]}
YAML

mkdir -p manifests/shop
cd manifests
for name in edited removed; do
    echo "{apiVersion: v1, kind: ConfigMap, metadata: {name: $name}, data: {value: first}}" >$name.yaml
done
cat >seeded.yaml <<YAML
apiVersion: v1
kind: ConfigMap
metadata: {name: seeded, labels: {addonmanager.kubernetes.io/mode: EnsureExists}}
data: {value: first}
YAML
cat >shop/workloads.yaml <<YAML
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      containers: [{name: shop, image: "busybox:1", command: [httpd, -f, -h, /etc]}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: "busybox:1", command: ["true"]}]
YAML
