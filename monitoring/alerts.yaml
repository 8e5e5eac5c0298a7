# Prometheus alert rules for Xebec's masters. docs/monitoring.md has the scrape jobs that they expect.
groups:
  - name: xebec
    rules:
      - alert: XebecMasterDown
        # A target that is found by its Endpoints leaves them when its master dies.
        expr: >-
          up{job=~"xebec-store|kube-etcd"} == 0
          or (max_over_time(up{job=~"xebec-store|kube-etcd"}[30m]) unless up{job=~"xebec-store|kube-etcd"})
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "The master {{ $labels.instance }} does not respond. Run `xebec status` on another one."
      - alert: XebecChildRestarting
        expr: max by (child) (xebec_master_child_restarting) == 1
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "A master's {{ $labels.child }} process keeps restarting. Run `xebec status`."
      - alert: XebecPanics
        expr: sum by (component) (increase(xebec_panics_total[15m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.component }} fails on an object. Look for Events with the reason InternalError."
      - alert: XebecQuorumLost
        expr: sum(etcd_server_has_leader{job=~"xebec-store|kube-etcd"}) == 0 or absent(etcd_server_has_leader{job=~"xebec-store|kube-etcd"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No member of the store has a leader, so nothing can be written."
      - alert: XebecFrequentLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total{job=~"xebec-store|kube-etcd"}[15m]) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The store's leader changes often. Check the masters' network and disks."
      - alert: XebecSlowFsync
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~"xebec-store|kube-etcd"}[5m])) > 0.5 or histogram_quantile(0.5, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~"xebec-store|kube-etcd"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "An fsync of the Raft log takes {{ $value | humanizeDuration }} on {{ $labels.instance }}."
      - alert: XebecSlowLink
        expr: histogram_quantile(0.5, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~"xebec-store|kube-etcd"}[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A heartbeat from {{ $labels.instance }} to the member {{ $labels.To }} takes {{ $value | humanizeDuration }}. Check the link and both CPUs."
      - alert: XebecStoreAlarm
        expr: etcd_debugging_server_alarms{job=~"xebec-store|kube-etcd"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The store has a NOSPACE or CORRUPT alarm, and rejects writes."
      - alert: XebecDiskNearlyFull
        expr: xebec_server_disk_nearly_full == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full."
      - alert: XebecAPIErrors
        expr: sum(rate(apiserver_request_total{code=~"5.."}[5m])) / sum(rate(apiserver_request_total[5m])) > 0.05
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of API requests fail."
      - alert: XebecAPISlow
        expr: histogram_quantile(0.99, sum by (le) (rate(apiserver_request_sli_duration_seconds_bucket{verb!~"LIST|WATCH|CONNECT"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "API requests for single objects take {{ $value | humanizeDuration }}."
      - alert: XebecNoLeader
        expr: sum by (name) (leader_election_master_status) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No master leads {{ $labels.name }}."
      - alert: XebecNetworkPolicyNotInForce
        expr: sum(increase(workqueue_retries_total{name="network-policy-controller"}[3m])) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "A NetworkPolicy does not reach the nodes. Run `kubectl get events -A --field-selector reason=NetworkPolicyNotInForce`."
      - alert: XebecCertificateExpiring
        expr: xebec_certificate_expiration_timestamp_seconds - time() < 21 * 86400
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}. Run `xebec certs check`."
      - alert: XebecBackupFailing
        expr: xebec_backup_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.instance }}, or its upload, failed."
      - alert: XebecBackupOld
        expr: time() - max(xebec_backup_last_timestamp_seconds) > 86400
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The newest backup is {{ $value | humanizeDuration }} old."
  # One rule for each entry of docs/reference/health-checks.md. The label `severity` is the metric's own.
  - name: xebec-health
    rules:
      - alert: XebecHealthMasters
        expr: max by (severity) (xebec_health_findings{check="masters"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each master is a member with a quorum, and its API server is ready. Run `xebec status`."
      - alert: XebecHealthStoreWrites
        expr: max by (severity) (xebec_health_findings{check="store-writes"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each master commits a write. Run `xebec status`."
      - alert: XebecHealthStoredObjects
        expr: max by (severity) (xebec_health_findings{check="stored-objects"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each API server decrypts and decodes objects of every stored resource. Run `xebec status`."
      - alert: XebecHealthWatchCaches
        expr: max by (severity) (xebec_health_findings{check="watch-caches"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each API server's watch caches reach the store's revision. Run `xebec status`."
      - alert: XebecHealthVirtualIP
        expr: max by (severity) (xebec_health_findings{check="virtual-ip"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: a master of this cluster answers at the virtual IP. Run `xebec status`."
      - alert: XebecHealthNodeAccess
        expr: max by (severity) (xebec_health_findings{check="node-access"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each API server authorizes a node's heartbeat. Run `xebec status`."
      - alert: XebecHealthTokens
        expr: max by (severity) (xebec_health_findings{check="tokens"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each API server accepts a ServiceAccount token that was issued earlier. Run `xebec status`."
      - alert: XebecHealthControlLoopAccess
        expr: max by (severity) (xebec_health_findings{check="control-loop-access"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: the scheduler and the controllers have their built-in permissions. Run `xebec status`."
      - alert: XebecHealthControlLoops
        expr: max by (severity) (xebec_health_findings{check="control-loops"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: the scheduler and the controllers have leaders, and act on new objects. Run `xebec status`."
      - alert: XebecHealthNodeCertificates
        expr: max by (severity) (xebec_health_findings{check="node-certificates"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: the certificate that each node uses has time left. Run `xebec status`."
      - alert: XebecHealthNodes
        expr: max by (severity) (xebec_health_findings{check="nodes"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each node reports, and is ready. Run `xebec status`."
      - alert: XebecHealthKubelets
        expr: max by (severity) (xebec_health_findings{check="kubelets"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each API server can call the kubelets of ready nodes. Run `xebec status`."
      - alert: XebecHealthPodNetwork
        expr: max by (severity) (xebec_health_findings{check="pod-network"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each node reaches its neighbors' pod ranges, with large packets too. Run `xebec status`."
      - alert: XebecHealthServiceRules
        expr: max by (severity) (xebec_health_findings{check="service-rules"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each node's rules follow the Services. Run `xebec status`."
      - alert: XebecHealthNetworkPolicies
        expr: max by (severity) (xebec_health_findings{check="network-policies"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each node's rules follow the NetworkPolicies. Run `xebec status`."
      - alert: XebecHealthDNS
        expr: max by (severity) (xebec_health_findings{check="dns"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each node's DNS answers. Run `xebec status`."
      - alert: XebecHealthPodStarts
        expr: max by (severity) (xebec_health_findings{check="pod-starts"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each node starts its pods. Run `xebec status`."
      - alert: XebecHealthWebhooks
        expr: max by (severity) (xebec_health_findings{check="webhooks"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each webhook can be called, and neither one nor an admission policy denies a controller its pods. Run `xebec status`."
      - alert: XebecHealthAggregatedAPIs
        expr: max by (severity) (xebec_health_findings{check="aggregated-apis"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each aggregated API is available. Run `xebec status`."
      - alert: XebecHealthQuotas
        expr: max by (severity) (xebec_health_findings{check="quotas"}) > 0
        for: 30m
        annotations:
          summary: "This does not hold: no quota denies a controller its pods. Run `xebec status`."
      - alert: XebecHealthScheduling
        expr: max by (severity) (xebec_health_findings{check="scheduling"}) > 0
        for: 15m
        annotations:
          summary: "This does not hold: no pod waits because of a cordon, a preemption or a node's lost label. Run `xebec status`."
      - alert: XebecHealthNamespaces
        expr: max by (severity) (xebec_health_findings{check="namespaces"}) > 0
        for: 30m
        annotations:
          summary: "This does not hold: nothing holds up the deletion of a namespace. Run `xebec status`."
      - alert: XebecHealthSpace
        expr: max by (severity) (xebec_health_findings{check="space"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: the store and the masters' memory have room for every namespace to grow. Run `xebec status`."
      - alert: XebecHealthCertificates
        expr: max by (severity) (xebec_health_findings{check="certificates"}) > 0
        for: 15m
        annotations:
          summary: "This does not hold: the masters' certificates and CAs have time left. Run `xebec status`."
      - alert: XebecHealthJournal
        expr: max by (severity) (xebec_health_findings{check="journal"}) > 0
        for: 3m
        annotations:
          summary: "This does not hold: each master records the journal of changes, and has no recent gap or damaged segment. Run `xebec status`."
      - alert: XebecHealthBackups
        expr: max by (severity) (xebec_health_findings{check="backups"}) > 0
        for: 15m
        annotations:
          summary: "This does not hold: the newest backup is recent, and has the keys that its data needs. Run `xebec status`."
      - alert: XebecHealthConfiguration
        expr: max by (severity) (xebec_health_findings{check="configuration"}) > 0
        for: 30m
        annotations:
          summary: "This does not hold: the masters run one release and one valid configuration, and no change is unfinished. Run `xebec status`."
      - alert: XebecHealthHardware
        expr: max by (severity) (xebec_health_findings{check="hardware"}) > 0
        for: 15m
        annotations:
          summary: "This does not hold: the masters' disks and links are fast enough, and their clocks agree. Run `xebec status`."
      - alert: XebecHealthRedundancy
        expr: max by (severity) (xebec_health_findings{check="redundancy"}) > 0
        for: 1h
        annotations:
          summary: "This does not hold: the cluster survives the loss of a master. Run `xebec status`."
      - alert: XebecHealthNotChecked
        expr: time() - max(xebec_health_last_check_timestamp_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No master has checked the cluster's health for {{ $value | humanizeDuration }}. Run `xebec status`."
