//! The etcd version that Status, `/version`, `/metrics` and snapshots report.

/// The server version. kube-apiserver selects features by it.
pub(crate) const SERVER_VERSION: &str = "3.7.4";
/// The cluster version and storage version.
pub(crate) const CLUSTER_VERSION: &str = "3.7.0";
