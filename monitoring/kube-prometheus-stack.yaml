# Helm values with which kube-prometheus-stack scrapes Xebec. docs/monitoring.md has the three flags that the masters need.
#
# The chart looks for these components in pods. Their alerts and dashboards stay enabled, and the jobs below feed them.
kubeControllerManager: &notInPods
  service: {enabled: false}
  serviceMonitor: {enabled: false}
kubeScheduler: *notInPods
kubeEtcd: *notInPods
kubeProxy: *notInPods

# The node agent serves DNS, and has none of CoreDNS's metrics.
coreDns: {enabled: false}

prometheus:
  prometheusSpec:
    additionalScrapeConfigs:
      # The endpoints of the Service default/kubernetes are the live masters.
      - job_name: kube-etcd
        kubernetes_sd_configs: &masters
          - role: endpoints
            namespaces: {names: [default]}
        relabel_configs:
          - &onlyMasters {action: keep, source_labels: [__meta_kubernetes_endpoints_name], regex: kubernetes}
          - {source_labels: [__address__], regex: "(.+):[0-9]+", target_label: __address__, replacement: "$1:2381"}

      - job_name: kube-controller-manager
        kubernetes_sd_configs: *masters
        scheme: https
        authorization: &token {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
        # The certificates are self-signed, as upstream's are.
        tls_config: {insecure_skip_verify: true}
        relabel_configs:
          - *onlyMasters
          - {source_labels: [__address__], regex: "(.+):[0-9]+", target_label: __address__, replacement: "$1:10257"}

      - job_name: kube-scheduler
        kubernetes_sd_configs: *masters
        scheme: https
        authorization: *token
        tls_config: {insecure_skip_verify: true}
        relabel_configs:
          - *onlyMasters
          - {source_labels: [__address__], regex: "(.+):[0-9]+", target_label: __address__, replacement: "$1:10259"}

      # The service proxy's metrics are among the kubelet's.
      - job_name: kube-proxy
        kubernetes_sd_configs: [{role: node}]
        scheme: https
        authorization: *token
        tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
        metric_relabel_configs:
          - {action: keep, source_labels: [__name__], regex: "(kubeproxy|process|rest_client)_.*"}
