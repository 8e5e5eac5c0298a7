//! What can be wrong with a kubeadm master's files.

use std::{io, path::PathBuf};

use xebec_store_snapshot::SnapshotError;

/// No message quotes a file's content.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    #[error("failed to read {path}")]
    Read { path: PathBuf, source: io::Error },
    #[error("{0} is not a static pod as kubeadm writes it")]
    Manifest(PathBuf),
    #[error("{0} has no valid --{1}")]
    Flag(&'static str, &'static str),
    #[error("the certificates and keys in {dir} are not usable")]
    Pki { dir: PathBuf, source: xebec_pki::Error },
    #[error("{0} has expired")]
    Expired(PathBuf),
    #[error("{0} is not the public key of sa.key")]
    ServiceAccountKey(PathBuf),
    #[error("{0} exceeds the limits on the size and number of the files that flags name")]
    TooLarge(PathBuf),
    #[error("--etcd-snapshot is not a whole file of `etcdctl snapshot save`")]
    Snapshot(#[from] SnapshotError),
    #[error("the snapshot's value of {key} cannot be decoded")]
    Object { key: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("the snapshot has no Kubernetes cluster below {0}")]
    NoCluster(String),
    #[error("the snapshot is of a cluster with another CA")]
    OtherCluster,
    #[error(
        "the snapshot has the records of earlier Xebec masters; run `etcdctl del --prefix /xebec/`, and take another"
    )]
    EarlierMasters,
    #[error(
        "the snapshot has another Kubernetes version from earlier Xebec masters; run `etcdctl del {0}`, and take another"
    )]
    EarlierVersion(String),
    #[error("{key} is encrypted as `{prefix}`, which the API server's encryption-provider-config lacks")]
    MissingKey { key: String, prefix: String },
}
