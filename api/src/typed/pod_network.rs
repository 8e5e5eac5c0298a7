//! The cluster's choice between routes and VXLAN, which the installer records and all nodes follow (ADR 199).

pub const NAMESPACE: &str = "kube-system";
pub const CONFIG_MAP: &str = "xebec-pod-network";
/// Its key with [`VXLAN`] or [`AUTO`]. A cluster without the ConfigMap has the latter.
pub const MODE_KEY: &str = "mode";

pub const AUTO: &str = "auto";
pub const VXLAN: &str = "vxlan";
