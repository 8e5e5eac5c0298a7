//! The policy table, and the checkpoint from which a restarted agent can render it again.

use std::{collections::BTreeSet, io, net::IpAddr, sync::Arc};

use serde::{Deserialize, Serialize};
use xebec_api::typed::network_policy::Policy;
use xebec_node_core::{
    network_policy::{CHAIN, TABLE, render},
    pod,
    policy_subjects::Subjects,
};

use crate::{network_checkpoint::Checkpoint, nftables::Table};

#[derive(Serialize, Deserialize)]
struct Saved<P> {
    policies: Vec<P>,
    pods: Subjects,
}

pub(super) struct Rules {
    /// `None` until they come from the checkpoint or the masters; the table is left alone meanwhile.
    pub(super) policies: Option<Vec<Arc<Policy>>>,
    pub(super) subjects: Subjects,
    pub(super) table: Table,
    checkpoint: Checkpoint,
    dns_addresses: Vec<IpAddr>,
    /// The namespaces that have had their warning.
    truncated: BTreeSet<String>,
}

impl Rules {
    pub(super) fn open(checkpoint: Checkpoint, dns_addresses: Vec<IpAddr>) -> Self {
        let (policies, subjects) = match checkpoint.load::<Saved<Policy>>() {
            Some(saved) => (Some(saved.policies.into_iter().map(Arc::new).collect()), saved.pods),
            None => (None, Subjects::default()),
        };
        Self {
            policies,
            subjects,
            table: Table::new(["inet", TABLE, CHAIN]),
            checkpoint,
            dns_addresses,
            truncated: BTreeSet::new(),
        }
    }

    pub(super) fn has_policies(&self) -> bool {
        self.policies.as_ref().is_some_and(|policies| !policies.is_empty())
    }

    pub(super) async fn apply(&mut self) -> io::Result<()> {
        let Some(policies) = &self.policies else { return Ok(()) };
        let pods = self.subjects.pods();
        let namespaces: BTreeSet<&str> = pods.iter().map(|(pod, _)| pod::namespace(pod)).collect();
        let policies: Vec<&Policy> =
            policies.iter().map(AsRef::as_ref).filter(|policy| namespaces.contains(&*policy.namespace)).collect();

        let rendered = render(&policies, &pods).with_dns_failover(&self.dns_addresses);
        for namespace in rendered.truncated.difference(&self.truncated) {
            tracing::warn!(namespace, "NetworkPolicies exceed the limit of a namespace; some rules allow nothing");
        }
        self.truncated = rendered.truncated;

        // Saved first, so that a restart never brings back older rules than the kernel has.
        if !self.table.has(&rendered.transaction) {
            self.checkpoint.save(&Saved { policies, pods: self.subjects.clone() }).await;
        }
        self.table.set(rendered.transaction).await
    }
}
