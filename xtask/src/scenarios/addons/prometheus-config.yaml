# The jobs that kube-prometheus-stack has by itself. Those of monitoring/kube-prometheus-stack.yaml are appended.
global: {scrape_interval: 10s, evaluation_interval: 10s}
rule_files: [alerts.yaml]
scrape_configs:
- job_name: prometheus
  static_configs: [{targets: ["localhost:9090"]}]

- job_name: node-exporter
  kubernetes_sd_configs: [{role: pod, selectors: [{role: pod, label: app=node-exporter}]}]

- job_name: apiserver
  kubernetes_sd_configs: [{role: endpoints, selectors: [{role: endpoints, field: metadata.name=kubernetes}]}]
  <<: &authenticated
    scheme: https
    authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
    tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}

- job_name: kubelet
  kubernetes_sd_configs: [{role: node}]
  <<: *authenticated

- job_name: cadvisor
  kubernetes_sd_configs: [{role: node}]
  metrics_path: /metrics/cadvisor
  <<: *authenticated
