//! The complete forms of the items that `deprecated.rs` wraps, for Xebec's own crates. They change without notice
//! (docs/compatibility.md).

pub mod certificate_files;
pub mod cgroup;
pub mod declared_features;
pub mod device_health;
pub mod dns_rules;
pub mod env;
pub mod extended_resources;
pub mod files;
pub mod health_reports;
pub mod load_balancer;
pub mod memory_qos;
pub mod pem;
pub mod plan;
pub mod pod_addresses;
pub mod pod_certificate;
pub mod pod_level;
pub mod resize;
pub mod resolv;
pub mod resource_managers;
pub mod restart_all;
pub mod restart_notice;
pub mod security;
pub mod shutdown;
pub mod status;
pub mod termination;
pub mod udp_flows;
