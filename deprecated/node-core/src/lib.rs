//! What releases up to 0.4.0 exported as `xebec-node-core`. The code is in `node/core/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use crate::wrappers::{env, files, plan, resize, resolv, routes, status, termination};

pub mod actual {
    pub use live::actual::{Actual, Container, Sandbox, State};
}

pub mod admit {
    pub use live::admit::{Refusal, misfit, refusal, short_resource};
}

pub mod allocation {
    pub use live::allocation::Allocations;
}

pub mod announcement {
    pub use live::announcement::{
        ANNOTATION, Candidate, Heard, INTERVAL, Mac, RETURN_MAX, addresses, advertisement, arp, parse_arp, parse_ndp,
        solicited_node,
    };
}

pub mod backoff {
    pub use live::backoff::{Backoff, DELAY_FIRST, DELAY_MAX, RESET_AFTER};
}

pub mod byte_budget {
    pub use live::byte_budget::{BuildError, ByteBudget, TooLarge};
}

pub mod cdi {
    pub use live::cdi::{CdiError, DeviceNode, Edits, Mount, Spec, edits};
}

pub mod cgroup {
    pub use live::cgroup::{Driver, Limits, Name, QOS_CLASSES, Version};
}

pub mod cni {
    pub use live::cni::{FILE_NAME, NETWORK_NAME, PLUGINS, conflist, updated};
}

pub mod cpu_policy {
    pub use live::cpu_policy::{NotEnoughCpus, StaticPolicy};
}

pub mod cpu_set {
    pub use live::cpu_set::{CpuSet, ParseError};
}

pub mod credentials {
    pub use live::credentials::{Credential, Keyring, lookup, matches, of_secret, parse, repository};
}

pub mod csi {
    pub use live::csi::{
        access_mode, capacity_bytes, expansion_step, failed_expansion, lifecycle_error, pending_expansion, pod_info,
        takes_fs_group,
    };

    pub mod capability {
        pub use live::csi::capability::{EXPAND_VOLUME, SINGLE_NODE_MULTI_WRITER, STAGE_UNSTAGE, VOLUME_MOUNT_GROUP};
    }
}

pub mod devices {
    pub use live::devices::{Choice, DeviceIds, Inventory, is_extended_resource};
}

pub mod dns {
    pub use live::dns::{Answer, Data, Record, Records, TTL_SECONDS, Type};
}

pub mod dns_failover {
    pub use crate::wrappers::dns_failover::{ruleset, untracked_ruleset};
    pub use live::dns_failover::{CHAIN, TABLE, candidates};
}

pub mod egress {
    pub use crate::wrappers::egress_ruleset as ruleset;
    pub use live::egress::{CHAIN, TABLE, masquerading, mss_clamping};
}

pub mod env_file {
    pub use live::env_file::{SyntaxError, lookup};
}

pub mod eviction {
    pub use live::eviction::{
        Availability, Monitor, PodUsage, Policy, Pressure, Shortage, Signal, Signals, Threshold, Thresholds, Verdict,
        rejection, victim,
    };
}

pub mod firewall {
    pub use live::firewall::{CHAIN, accept_pods};
}

pub mod huge_pages {
    pub use live::huge_pages::{PageSize, container_limit, medium_size, pod_limits};
}

pub mod image_gc {
    pub use live::image_gc::{Policy, Unused, collect};
}

pub mod image_reference {
    pub use live::image_reference::{InvalidReference, with_default_tag};
}

pub mod labels {
    pub use live::labels::{
        CONFIG_HASH, CONFIG_MIRROR, CONFIG_SOURCE, CONTAINER_HASH, CONTAINER_NAME, GRACE_PERIOD, MOUNTED_IMAGES, NODE,
        POD_NAME, POD_NAMESPACE, POD_UID, PORTS, PRE_STOP, RESOURCES, RESTART_COUNT, TERMINATION_MESSAGE_PATH,
        TERMINATION_MESSAGE_POLICY, container_hash, is_static_uid,
    };
}

pub mod lost_containers {
    pub use live::lost_containers::restore;
}

pub mod network_policy {
    pub use crate::wrappers::policy_ruleset as ruleset;
    pub use live::network_policy::{CHAIN, Rendered, TABLE, render};
}

pub mod persistent_volume {
    pub use live::persistent_volume::{Unusable, check, group, takes_selinux_label};
}

pub mod pod {
    pub use crate::wrappers::debugged;
    pub use live::pod::{
        RestartPolicy, annotation, claim_name, container, container_references, container_restart_policy,
        container_status, container_statuses, containers, ephemeral_containers, grace_seconds, has_ended, host_network,
        init_containers, is_critical, is_evicted, is_node_critical, is_sidecar, is_static, long_running_containers,
        name, namespace, phase, qos_class, references, restart_policy, restarts, runs_to_completion, spec,
        target_container, uid, used_volumes, volume_names, volume_references,
    };
}

pub mod pod_network {
    pub use live::pod_network::{
        DEVICE, Hop, Mode, PROTOCOL, Peer, commands, create_device, hops, listed_destination, pod_mtu,
    };
}

pub mod policy_subjects {
    pub use live::policy_subjects::{Addresses, Subjects, live_addresses};
}

pub mod probe {
    pub use live::probe::{KINDS, Kind, Machine};
}

pub mod proxy {
    pub use crate::wrappers::{misdirected_flows, render, service_ports, stale_udp};
    pub use live::proxy::{
        Endpoint, Family, HealthCheck, Options, Ruleset, ServicePort, UdpTarget, health_checks, ready_on, stale_flows,
        truncated_services,
    };
}

pub mod pull_records {
    pub use live::pull_records::PullRecords;
}

pub mod resource_claims {
    pub use live::resource_claims::{Claim, ClaimError, Claims, Device, Reference, references};
}

pub mod resources {
    pub use live::resources::{
        Amounts, CPU_PERIOD_MICROS, Cgroup, amounts, binary_quantity, cgroup, container_limit, cpu_quota_micros,
        milli_value, own_limit, parse_list, pod_limit, pod_limits, pod_requests, value, whole_value,
    };
}

pub mod runtime_features {
    pub use live::runtime_features::{HandlerFeatures, RuntimeFeatures};
}

pub mod security {
    pub use live::security::{HostSecurity, Rejection, admit_sandbox, apparmor_profile, selinux_options, sysctl_name};
}

pub mod static_pod {
    pub use live::static_pod::{from_manifest, mirror, mirrored_uid};
}

pub mod status_patch {
    pub use live::status_patch::{between, is_own, with_foreign_parts};
}

pub mod storage_limits {
    pub use live::storage_limits::{exceeded, exist};
}

pub mod swap {
    pub use live::swap::limit_bytes;
}

pub mod tunnel {
    pub use live::tunnel::addresses;
}

pub mod unsupported {
    pub use live::unsupported::{of_container, of_pod};
}

pub mod user_namespace {
    pub use live::user_namespace::{IDS_PER_POD, IdPool, InvalidRange};
}

pub mod validate {
    pub use live::validate::{container_fields, path_component, pod_fields};
}
