//! Polling for the leaders of the store and of the control loops. It is sparse, because it takes the masters' CPU time.

use std::{collections::HashMap, time::Duration};

use anyhow::Result;
use futures::future::join_all;
use tokio::time::{sleep, timeout};
use xebec_pki::ClientTls;

use super::record::{CONTROLLERS, SCHEDULER, STORE, SharedRecord};
use crate::{
    api::{ApiClient, Outcome},
    etcd::Etcd,
    installed::host::Host,
};

/// Terms and acquisition times show a change that happened between two polls.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

/// A master's name, and a client of its store member.
pub(super) fn store_client(host: &Host) -> Result<(String, Etcd)> {
    let certificates = host.config_dir().join("pki");
    let tls = ClientTls {
        ca: certificates.join("etcd/ca.crt"),
        cert: Some(certificates.join("apiserver-etcd-client.crt")),
        key: Some(certificates.join("apiserver-etcd-client.key")),
        alpn: vec![b"h2".to_vec()],
    };
    Ok((host.name.clone(), Etcd::with_tls(&format!("https://{}:2379", host.address), &tls)?))
}

/// Follows the leader of the highest term. It never returns.
pub(super) async fn follow_store(members: Vec<(String, Etcd)>, record: SharedRecord) {
    let mut names = HashMap::new();
    let mut highest_term = 0;

    loop {
        let responses = join_all(members.iter().map(|(_, etcd)| timeout(STATUS_TIMEOUT, etcd.status()))).await;
        let mut statuses = Vec::new();
        for ((name, _), response) in members.iter().zip(responses) {
            if let Ok(Ok(status)) = response {
                names.extend(status.header.map(|header| (header.member_id, name)));
                statuses.push(status);
            }
        }

        for status in statuses {
            if let Some(leader) = names.get(&status.leader)
                && status.raft_term >= highest_term
            {
                highest_term = status.raft_term;
                record.observe(STORE, Some(format!("{leader} in term {highest_term}")));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Follows the Leases of the scheduler and the controllers. It never returns.
pub(super) async fn follow_control_loops(api: ApiClient, record: SharedRecord) {
    loop {
        for (role, lease) in [(SCHEDULER, "kube-scheduler"), (CONTROLLERS, "kube-controller-manager")] {
            if let Outcome::Done(lease) = api.get(&format!("{LEASES}/{lease}")).await {
                let holder = lease["spec"]["holderIdentity"].as_str().filter(|holder| !holder.is_empty());
                let since = lease["spec"]["acquireTime"].as_str().unwrap_or_default();
                record.observe(role, holder.map(|holder| format!("{holder} since {since}")));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
