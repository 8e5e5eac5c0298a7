//! The entries of the list.

use serde::{Deserialize, Serialize};

/// One thing that must work. Findings have this order, in which what others depend on comes early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Check {
    /// Each master is a member with a quorum, and its API server is ready.
    Masters,
    /// Each master commits a write.
    StoreWrites,
    /// Each API server decrypts and decodes objects of every stored resource.
    StoredObjects,
    /// Each API server's watch caches reach the store's revision.
    WatchCaches,
    /// A master of this cluster answers at the virtual IP.
    VirtualIp,
    /// Each API server authorizes a node's heartbeat.
    NodeAccess,
    /// Each API server accepts a ServiceAccount token that was issued earlier.
    Tokens,
    /// The scheduler and the controllers have their built-in permissions.
    ControlLoopAccess,
    /// The scheduler and the controllers have leaders, and act on new objects.
    ControlLoops,
    /// The certificate that each node uses has time left.
    NodeCertificates,
    /// Each node reports, is ready, and is under no pressure.
    Nodes,
    /// Each API server can call the kubelets of ready nodes.
    Kubelets,
    /// Each node reaches its neighbors' pod ranges, with large packets too.
    PodNetwork,
    /// Each node's rules follow the Services.
    ServiceRules,
    /// Each node's rules follow the NetworkPolicies.
    NetworkPolicies,
    /// Each node's DNS answers.
    Dns,
    /// Each node creates its pods' sandboxes, and can pull the images that it has.
    PodStarts,
    /// Each webhook can be called, and none denies a controller its pods. Nor does an admission policy or Pod Security.
    Webhooks,
    /// Each aggregated API is available.
    AggregatedApis,
    /// No quota or LimitRange denies a controller its pods.
    Quotas,
    /// No pod waits because of a cordon, a preemption or a node's lost label.
    Scheduling,
    /// Nothing holds up the deletion of a namespace.
    Namespaces,
    /// The store and the masters' memory have room for every namespace to grow.
    Space,
    /// The masters' certificates and CAs have time left.
    Certificates,
    /// Each master records the journal of changes, and has no recent gap or damaged segment.
    Journal,
    /// The newest backup is recent, and has the keys that its data needs.
    Backups,
    /// The masters run one release and one valid configuration, and no change is unfinished.
    Configuration,
    /// The masters' disks and links are fast enough, and their clocks agree.
    Hardware,
    /// The cluster survives the loss of a master.
    Redundancy,
}

impl Check {
    pub const ALL: [Self; 29] = [
        Self::Masters,
        Self::StoreWrites,
        Self::StoredObjects,
        Self::WatchCaches,
        Self::VirtualIp,
        Self::NodeAccess,
        Self::Tokens,
        Self::ControlLoopAccess,
        Self::ControlLoops,
        Self::NodeCertificates,
        Self::Nodes,
        Self::Kubelets,
        Self::PodNetwork,
        Self::ServiceRules,
        Self::NetworkPolicies,
        Self::Dns,
        Self::PodStarts,
        Self::Webhooks,
        Self::AggregatedApis,
        Self::Quotas,
        Self::Scheduling,
        Self::Namespaces,
        Self::Space,
        Self::Certificates,
        Self::Journal,
        Self::Backups,
        Self::Configuration,
        Self::Hardware,
        Self::Redundancy,
    ];

    /// As JSON and the metrics have it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Masters => "masters",
            Self::StoreWrites => "store-writes",
            Self::StoredObjects => "stored-objects",
            Self::WatchCaches => "watch-caches",
            Self::VirtualIp => "virtual-ip",
            Self::NodeAccess => "node-access",
            Self::Tokens => "tokens",
            Self::ControlLoopAccess => "control-loop-access",
            Self::ControlLoops => "control-loops",
            Self::NodeCertificates => "node-certificates",
            Self::Nodes => "nodes",
            Self::Kubelets => "kubelets",
            Self::PodNetwork => "pod-network",
            Self::ServiceRules => "service-rules",
            Self::NetworkPolicies => "network-policies",
            Self::Dns => "dns",
            Self::PodStarts => "pod-starts",
            Self::Webhooks => "webhooks",
            Self::AggregatedApis => "aggregated-apis",
            Self::Quotas => "quotas",
            Self::Scheduling => "scheduling",
            Self::Namespaces => "namespaces",
            Self::Space => "space",
            Self::Certificates => "certificates",
            Self::Journal => "journal",
            Self::Backups => "backups",
            Self::Configuration => "configuration",
            Self::Hardware => "hardware",
            Self::Redundancy => "redundancy",
        }
    }

    /// Whether a change is stopped for it. Masters differ during every change, restarts keep disks and CPUs busy, an upgrade
    /// cordons nodes, and a release without a journal leaves a gap in it.
    pub(super) fn judges_changes(self) -> bool {
        !matches!(self, Self::Configuration | Self::Hardware | Self::Redundancy | Self::Scheduling | Self::Journal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_check_has_one_name_an_alert_and_a_row_in_the_manual() {
        let alerts = include_str!("../../../../monitoring/alerts.yaml");
        let manual = include_str!("../../../../docs/reference/health-checks.md");

        for check in Check::ALL {
            let name = check.name();
            assert_eq!(serde_json::json!(check), name);
            assert!(alerts.contains(&format!("xebec_health_findings{{check=\"{name}\"}}")), "{name}");
            assert!(manual.contains(&format!("| `{name}` |")), "{name}");
        }
    }
}
