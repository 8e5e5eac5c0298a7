//! What a node decides, without doing any of it: which containers a pod needs next, what its status is, what a probe's
//! result means, which bytes a volume holds, which rules a service needs.
//!
//! Nothing here reads a clock, a file or a socket: observations and the time come in as arguments, and printable
//! values come out. `xebec-node` acts on them.

#![forbid(unsafe_code)]

pub mod actual;
pub mod admit;
pub mod allocation;
pub mod announcement;
pub mod backoff;
pub mod byte_budget;
pub mod cdi;
pub mod certificate_files;
pub mod cgroup;
pub mod cluster_id;
pub mod cluster_view;
pub mod cni;
pub mod cpu_policy;
pub mod cpu_set;
pub mod credentials;
pub mod csi;
pub mod declared_features;
mod deprecated_methods;
pub mod device_health;
pub mod devices;
pub mod dns;
pub mod dns_failover;
pub mod dns_rules;
pub mod egress;
pub mod env;
pub mod env_file;
pub mod eviction;
pub mod extended_resources;
pub mod files;
pub mod final_states;
pub mod firewall;
pub mod health_reports;
pub mod host_ports;
pub mod huge_pages;
pub mod image_gc;
pub mod image_reference;
pub mod labels;
pub mod load_balancer;
pub mod local_volume;
pub mod lost_containers;
pub mod memory_qos;
pub mod network_policy;
pub mod pem;
pub mod persistent_volume;
pub mod plan;
pub mod pod;
pub mod pod_addresses;
pub mod pod_certificate;
pub mod pod_level;
pub mod pod_network;
pub mod policy_subjects;
pub mod probe;
pub mod proxy;
pub mod pull_records;
pub mod resize;
pub mod resolv;
pub mod resource_claims;
pub mod resource_managers;
pub mod resources;
pub mod restart_all;
pub mod restart_notice;
pub mod runtime_features;
pub mod security;
pub mod self_check;
pub mod service_routes;
pub mod shutdown;
pub mod static_pod;
pub mod status;
pub mod status_patch;
pub mod storage_limits;
pub mod swap;
pub mod termination;
pub mod token_attributes;
pub mod tunnel;
pub mod udp_flows;
pub mod unsupported;
pub mod user_namespace;
pub mod validate;
