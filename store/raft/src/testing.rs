//! Helpers shared by this crate's tests.

use std::{path::Path, sync::Arc, time::Duration};

use crate::{
    cluster::reconfiguration::ReconfigurationLimits,
    member::Member,
    start::{MemberConfig, start_here},
    storage::env::StorageEnv,
};

/// Starts a single-member cluster.
pub(crate) async fn lone_member(data_dir: &Path, election_millis: u64, storage_env: StorageEnv) -> Member {
    let config = MemberConfig {
        name: "m0".to_owned(),
        data_dir: data_dir.to_owned(),
        initial_cluster: [("m0".to_owned(), vec!["http://m0:2380".to_owned()])].into(),
        is_new_cluster: true,
        force_new_cluster: false,
        limits: ReconfigurationLimits { is_strict: true, contact_min: Duration::ZERO, learners_max: 1 },
        token: "test".to_owned(),
        heartbeat_millis: election_millis / 5,
        election_millis,
        dialer: Arc::new(|_: &[String]| Err("there is nobody else".to_owned())),
    };
    start_here(config, storage_env).await.unwrap()
}
