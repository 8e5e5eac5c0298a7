//! Tells the cluster's own control loops from other programs, and those from people.

use crate::Author;

const COMPONENTS: [&str; 4] =
    ["system:apiserver", "system:kube-controller-manager", "system:kube-scheduler", "system:kube-proxy"];
const NODE_PREFIX: &str = "system:node:";
const ACCOUNT_PREFIX: &str = "system:serviceaccount:kube-system:";
/// The controllers' ServiceAccounts. Deployment tools and administrators have accounts in kube-system too.
const CONTROLLERS: [&str; 49] = [
    "attachdetach-controller",
    "bootstrap-signer",
    "certificate-controller",
    "cloud-controller",
    "cloud-provider",
    "clusterrole-aggregation-controller",
    "cronjob-controller",
    "daemon-set-controller",
    "deployment-controller",
    "device-taint-eviction-controller",
    "disruption-controller",
    "dns-service-controller",
    "endpoint-controller",
    "endpointslice-controller",
    "endpointslicemirroring-controller",
    "ephemeral-volume-controller",
    "expand-controller",
    "generic-garbage-collector",
    "horizontal-pod-autoscaler",
    "job-controller",
    "kube-apiserver-serving-clustertrustbundle-publisher",
    "leader-election-controller",
    "legacy-service-account-token-cleaner",
    "local-volume-controller",
    "namespace-controller",
    "network-policy-controller",
    "node-controller",
    "persistent-volume-binder",
    "pod-garbage-collector",
    "podcertificaterequestcleaner",
    "pv-protection-controller",
    "pvc-protection-controller",
    "replicaset-controller",
    "replication-controller",
    "resource-claim-controller",
    "resourcequota-controller",
    "root-ca-cert-publisher",
    "route-controller",
    "selinux-warning-controller",
    "service-account-controller",
    "service-cidrs-controller",
    "service-controller",
    "statefulset-controller",
    "storage-version-migrator-controller",
    "token-cleaner",
    "ttl-after-finished-controller",
    "ttl-controller",
    "validatingadmissionpolicy-status-controller",
    "volumeattributesclass-protection-controller",
];

/// Whether a write is the API server's own, the scheduler's, a built-in controller's or a node's. One that impersonates them
/// is not. The user agent does not count, since a client chooses it.
pub fn is_control_plane(author: &Author) -> bool {
    let user = author.user.as_str();
    let is_component = COMPONENTS.contains(&user)
        || user.starts_with(NODE_PREFIX)
        || user.strip_prefix(ACCOUNT_PREFIX).is_some_and(|account| CONTROLLERS.contains(&account));
    is_component && author.impersonator.is_empty() && author.undo.is_empty()
}

/// Whether a write is known to be by someone other than a `system:` user, as controllers and operators are.
pub fn is_person(author: Option<&Author>) -> bool {
    author.is_some_and(|author| {
        let authenticated = if author.impersonator.is_empty() { &author.user } else { &author.impersonator };
        !authenticated.starts_with("system:")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_an_account_in_kube_system_nor_impersonation_makes_a_control_loop() {
        for (user, impersonator, expected) in [
            ("system:node:a", "", (true, false)),
            ("system:serviceaccount:kube-system:namespace-controller", "", (true, false)),
            ("system:serviceaccount:kube-system:helm-controller", "", (false, false)),
            ("system:serviceaccount:shop:namespace-controller", "", (false, false)),
            ("system:kube-controller-manager", "alice", (false, true)),
            ("alice", "", (false, true)),
        ] {
            let author = Author { user: user.into(), impersonator: impersonator.into(), ..Author::default() };
            assert_eq!((is_control_plane(&author), is_person(Some(&author))), expected, "{user}");
        }
    }
}
