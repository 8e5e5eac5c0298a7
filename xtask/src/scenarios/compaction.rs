//! A compaction of the store, which the API servers would make only after five minutes.

use anyhow::Result;

use crate::build;

pub fn install_etcdctl() -> Result<()> {
    build::install_programs(&[("etcdctl", "etcd-client")])
}

/// The commands that discard the history before a revision. `certificates` is the certificate directory of the master at `address`.
pub fn commands(address: &str, certificates: &str, revision: &str) -> String {
    format!(
        "cd {certificates}; export ETCDCTL_API=3 ETCDCTL_ENDPOINTS=https://{address}:2379 ETCDCTL_COMMAND_TIMEOUT=30s
         export ETCDCTL_CACERT=etcd/ca.crt ETCDCTL_CERT=apiserver-etcd-client.crt ETCDCTL_KEY=apiserver-etcd-client.key
         etcdctl compact {revision}
         etcdctl get any --rev=$(({revision} - 1)) 2>&1 | grep -q 'has been compacted'"
    )
}
