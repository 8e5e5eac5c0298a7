//! Post-start hooks and the API server's own controllers: bootstrap objects, the `kubernetes` Service and its endpoints,
//! compaction, the expiry of Events and PodCertificateRequests, CRDs, local APIServices, ServiceCIDRs and the flow control
//! configuration.

mod api_services;
mod authentication_trust;
mod bootstrap;
mod cache_report;
mod compaction;
mod controller_rights;
mod crd;
mod endpoints;
mod event_expiry;
mod flow_control;
mod namespace_sizes;
mod pod_certificates;
mod policy_status;
mod rbac;
mod service_cidr;
mod storage_migration;

pub use api_services::register_api_services;
pub use bootstrap::Bootstrap;
pub use compaction::compact;
pub use crd::run_crd_controller;
pub use endpoints::{MasterEndpoints, live_masters};
pub use event_expiry::expire_events;
pub use flow_control::run_flow_control;
pub use namespace_sizes::count_namespace_sizes;
pub use pod_certificates::expire_pod_certificate_requests;
pub use policy_status::run_policy_status_controller;
pub use rbac::{extend_policy, incomplete_control_loop_roles};
pub use service_cidr::run_service_cidrs;
pub use storage_migration::migrate_storage_versions;
