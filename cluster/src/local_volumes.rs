//! The StorageClass `local` of a hollow cluster. It is not the default, since tests bring their own classes and volumes.

use std::fs;

use anyhow::Result;

use crate::{Cluster, ClusterSpec, admin::Admin};

/// An empty file in the cluster's directory.
const FILE: &str = "local-volumes";
const CLASS: &str = r#"apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: local
  annotations:
    storageclass.kubernetes.io/is-default-class: "false"
    local.xebec.io/default-on-use: "true"
provisioner: local.xebec.io
volumeBindingMode: WaitForFirstConsumer
"#;

/// Makes a cluster whose masters are not installed bind its pods' claims. Call it before [`crate::up()`].
///
/// # Errors
/// The cluster's directory cannot be written.
pub fn enable_local_volumes(spec: &ClusterSpec) -> Result<()> {
    fs::create_dir_all(&spec.dir)?;
    Ok(fs::write(spec.dir.join(FILE), "")?)
}

pub(crate) fn are_enabled(spec: &ClusterSpec) -> bool {
    spec.dir.join(FILE).exists()
}

/// Applied, since the provisioner may have created the class already.
pub(crate) fn create_class(cluster: &Cluster) -> Result<()> {
    Admin::new(cluster, None).apply("/apis/storage.k8s.io/v1/storageclasses/local", CLASS)
}
