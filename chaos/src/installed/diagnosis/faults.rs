//! The kinds of fault and mistake, and who is guilty of each.

use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use nix::sys::signal::Signal;
use xebec_chaos_core::diagnosis::verdict::Culprit;
use xebec_chaos_disk::Conditions;

use super::{certificates::Defect, injection::Injection, objects::Endpoint};
use crate::installed::{host::VIRTUAL_IP, testbed::workloads};

const DAY_SECONDS: i64 = 86_400;
/// Longer than any fault lasts.
const HANG: Duration = Duration::from_secs(24 * 3_600);
const LARGE: &str = "ip length > 1400";
const PODS: &str = "10.244.0.0/16";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(in crate::installed) enum Fault {
    /// A master's processes are killed
    MasterKilled,
    /// Two masters' processes are killed
    QuorumLost,
    /// All of a master's processes hang
    MasterHung,
    /// A master's store hangs
    StoreHung,
    /// A master's API server hangs
    ApiserverHung,
    /// A master's disk is full
    DiskFull,
    /// Writes to a master's disk hang
    DiskHung,
    /// Syncs of a master's disk fail
    SyncsFail,
    /// A master restarts without its store's directory
    StoreDataMissing,
    /// A master's clock is 400 days ahead
    MasterClockAhead,
    /// A master's clock is two years behind
    MasterClockBehind,

    /// A node loses power
    NodeOff,
    /// The node with the database loses power
    DatabaseNodeOff,
    /// A node's agent is stopped
    AgentStopped,
    /// A node's agent hangs
    AgentHung,
    /// A node's container runtime is killed
    RuntimeKilled,
    /// A node's container runtime hangs
    RuntimeHung,
    /// A node's CNI plugin is deleted
    CniPluginMissing,

    /// A master receives nothing
    MasterCutOff,
    /// A master's firewall drops the store's peer traffic
    PeerPortClosed,
    /// A master's firewall drops connections to its API server
    ApiPortClosed,
    /// A master receives no packet above 1,400 bytes
    MasterMtu,
    /// The masters' firewalls drop what is sent to the virtual IP
    VirtualIpFiltered,
    /// A node receives nothing
    NodeCutOff,
    /// A node gets no response from any API server
    NodeWithoutMasters,
    /// A node's firewall drops connections to its agent
    KubeletPortClosed,
    /// A node's pods receive no packet above 1,400 bytes
    PodMtu,
    /// A node stops forwarding IP packets
    ForwardingOff,
    /// A node's firewall drops all forwarded packets
    ForwardingFiltered,
    /// A node has a route that discards packets for other nodes' pods
    PodRoutesBlackholed,
    /// A node's firewall drops its pods' DNS queries
    DnsFiltered,
    /// A reload of a node's firewall deletes all nftables rules
    RulesetFlushed,

    /// A validating webhook's Service has no pods
    WebhookWithoutPods,
    /// A mutating webhook's URL refuses connections
    WebhookRefuses,
    /// A webhook accepts connections, and never responds
    WebhookHangs,
    /// A webhook's caBundle does not match its server
    WebhookWrongCa,
    /// A webhook that is down guards the nodes' Leases and status
    WebhookOnNodes,
    /// A CRD's conversion webhook is down
    ConversionWebhookDown,
    /// An aggregated API has no server
    AggregatedApiDown,
    /// An admission policy denies all new pods
    PolicyDeniesPods,
    /// A quota allows no more pods
    QuotaExhausted,
    /// The scheduler's ClusterRoleBinding loses its subjects
    SchedulerUnbound,
    /// The ReplicaSet controller's ClusterRoleBinding loses its subjects
    ControllerUnbound,

    /// A master's serving certificate is from another CA
    ServingCertForeign,
    /// A master's serving certificate has expired
    ServingCertExpired,
    /// A store member's peer certificate is from another CA
    PeerCertForeign,
    /// An API server's certificate for the store is from another CA
    StoreClientForeign,
    /// An API server's certificate for the nodes is from another CA
    KubeletClientForeign,
    /// A node's client certificate has expired
    NodeCertExpired,
    /// A node's serving certificate is from another CA
    NodeServingForeign,
    /// A node's certificate is revoked by mistake
    NodeRevoked,

    /// A workload of high priority takes a node from all other pods
    PodsPreempted,
    /// A node loses the label that pods select it by
    NodeLabelRemoved,
    /// A node stays cordoned after an upgrade
    NodeLeftCordoned,
    /// A namespace begins to enforce a Pod Security Standard that its workloads do not meet
    PodSecurityEnforced,
    /// An object has a finalizer whose controller is gone
    FinalizerLeft,
    /// All of a node's free pod addresses have leaked
    PodAddressesLeaked,
    /// A node's sandbox image is deleted
    SandboxImageDeleted,
    /// A node's network manager deletes the routes to all pods
    RoutesFlushed,
    /// A node's eviction threshold is above its free disk space
    EvictionThresholdWrong,
    /// A node starts with a clock that is two years behind
    NodeClockBehind,
}

impl Fault {
    /// `victim` is the index of the master or node, if the fault needs one.
    pub(super) fn inject(self, injection: &mut Injection<'_>, victim: usize) -> Result<Culprit> {
        let testbed = injection.testbed;
        let masters = &testbed.cluster.hosts;
        let master = &masters[victim % masters.len()];
        let node = &testbed.nodes.members[victim % testbed.nodes.members.len()];
        let disk = Conditions::default();

        match self {
            Self::MasterKilled => injection.kill_master(master),
            Self::QuorumLost => {
                let next = &masters[(victim + 1) % masters.len()];
                injection.kill_master(master)?;
                injection.kill_master(next)?;
                Ok(Culprit::Hosts(vec![master.name.clone(), next.name.clone()]))
            }
            Self::MasterHung => injection.hang(master, master.service()),
            Self::StoreHung => injection.hang_child(master, "store"),
            Self::ApiserverHung => injection.hang_child(master, "apiserver"),
            Self::DiskFull => injection.break_disk(master, Conditions { full: true, ..disk }),
            Self::DiskHung => injection.break_disk(master, Conditions { sync_delay: HANG, write_delay: HANG, ..disk }),
            Self::SyncsFail => injection.break_disk(master, Conditions { sync_fails: true, ..disk }),
            Self::StoreDataMissing => injection.hide_store(master),
            Self::MasterClockAhead => injection.set_clock(master, 400 * DAY_SECONDS),
            Self::MasterClockBehind => injection.set_clock(master, -730 * DAY_SECONDS),

            Self::NodeOff => injection.power_off(node),
            Self::DatabaseNodeOff => injection.power_off(testbed.nodes.find(&workloads::database_node(&testbed.api)?)?),
            Self::AgentStopped => injection.end_process(node, &testbed.nodes.agent(node), Signal::SIGTERM),
            Self::AgentHung => injection.hang(node, testbed.nodes.agent(node)),
            Self::RuntimeKilled => injection.end_process(node, &testbed.nodes.runtime(node), Signal::SIGKILL),
            Self::RuntimeHung => injection.hang(node, testbed.nodes.runtime(node)),
            Self::CniPluginMissing => injection.hide(node, node.dir.join("opt-cni/bin/ptp")),

            Self::MasterCutOff => injection.drop_arriving(master, ""),
            Self::PeerPortClosed => injection.filter(master, "input", &["tcp dport 2380", "tcp sport 2380"]),
            Self::ApiPortClosed => injection.filter(master, "input", &["iifname eth0 tcp dport 6443"]),
            Self::MasterMtu => injection.drop_arriving(master, LARGE),
            Self::VirtualIpFiltered => {
                for master in masters {
                    injection.filter(master, "input", &[&format!("ip daddr {VIRTUAL_IP}")])?;
                }
                Ok(Culprit::Object(vec!["virtual IP".to_owned(), VIRTUAL_IP.to_string()]))
            }
            Self::NodeCutOff => injection.drop_arriving(node, ""),
            Self::NodeWithoutMasters => injection.drop_arriving(node, "tcp sport 6443"),
            Self::KubeletPortClosed => injection.filter(node, "input", &["iifname eth0 tcp dport 10250"]),
            Self::PodMtu => injection.drop_arriving(node, &format!("ip daddr {PODS} {LARGE}")),
            Self::ForwardingOff => injection.stop_forwarding(node),
            Self::ForwardingFiltered => injection.filter(node, "forward", &["meta nfproto ipv4"]),
            Self::PodRoutesBlackholed => injection.blackhole_pods(node),
            Self::DnsFiltered => injection.filter(node, "prerouting", &["udp dport 53", "tcp dport 53"]),
            Self::RulesetFlushed => injection.flush_ruleset(node),

            Self::WebhookWithoutPods => injection.guard_pods("validating", Endpoint::ServiceWithoutPods),
            Self::WebhookRefuses => injection.guard_pods("mutating", Endpoint::ClosedPort),
            Self::WebhookHangs => injection.guard_pods("validating", Endpoint::Silent),
            Self::WebhookWrongCa => injection.guard_pods("validating", Endpoint::Untrusted),
            Self::WebhookOnNodes => injection.guard_nodes(),
            Self::ConversionWebhookDown => injection.break_conversion(),
            Self::AggregatedApiDown => injection.add_aggregated_api(),
            Self::PolicyDeniesPods => injection.deny_pods(),
            Self::QuotaExhausted => injection.exhaust_quota(),
            Self::SchedulerUnbound => injection.unbind("system:kube-scheduler", &["kube-scheduler", "scheduler"]),
            Self::ControllerUnbound => injection
                .unbind("system:controller:replicaset-controller", &["replicaset-controller", "ReplicaSet controller"]),

            Self::ServingCertForeign => injection.replace_master_certificate(master, "apiserver", Defect::Foreign),
            Self::ServingCertExpired => injection.replace_master_certificate(master, "apiserver", Defect::Expired),
            Self::PeerCertForeign => injection.replace_master_certificate(master, "etcd/peer", Defect::Foreign),
            Self::StoreClientForeign => {
                injection.replace_master_certificate(master, "apiserver-etcd-client", Defect::Foreign)
            }
            Self::KubeletClientForeign => {
                injection.replace_master_certificate(master, "apiserver-kubelet-client", Defect::Foreign)
            }
            Self::NodeCertExpired => injection.replace_node_certificate(node, "kubelet-client", Defect::Expired),
            Self::NodeServingForeign => injection.replace_node_certificate(node, "kubelet-server", Defect::Foreign),
            Self::NodeRevoked => injection.revoke(node),

            Self::PodsPreempted => injection.preempt_all_pods(node),
            Self::NodeLabelRemoved => injection.remove_label(node),
            Self::NodeLeftCordoned => injection.cordon(node),
            Self::PodSecurityEnforced => injection.enforce_pod_security(),
            Self::FinalizerLeft => injection.leave_finalizer(),
            Self::PodAddressesLeaked => injection.leak_pod_addresses(node),
            Self::SandboxImageDeleted => injection.delete_sandbox_image(node),
            Self::RoutesFlushed => injection.flush_routes(node),
            Self::EvictionThresholdWrong => injection.raise_eviction_threshold(node),
            Self::NodeClockBehind => injection.set_node_clock(node, -730 * DAY_SECONDS),
        }
    }
}
