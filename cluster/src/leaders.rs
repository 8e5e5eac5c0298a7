//! Who leads: the store's members by what they say, the control loops by their Lease.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use tonic::transport::Endpoint;
use xebec_pki::{TlsConnector, client_config};
use xebec_proto::etcdserverpb::{StatusRequest, StatusResponse, maintenance_client::MaintenanceClient};

use crate::{Cluster, Host};

/// A store that does not answer within this time is away.
const ANSWER_MAX: Duration = Duration::from_secs(1);

impl Cluster {
    /// The running master whose store member leads.
    ///
    /// # Errors
    /// No member answers, or none leads just now.
    pub fn store_leader(&self) -> Result<Host> {
        let masters = self.spec.masters().into_iter();
        let mut last = anyhow!("no master runs");
        for host in masters.filter(|host| self.component(host).pid().is_some()) {
            match self.store_status(&host) {
                Ok(status) if status.header.is_some_and(|header| header.member_id == status.leader) => return Ok(host),
                Ok(_) => last = anyhow!("no member leads"),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// What a master's store says of itself. Not to be called by what runs on tokio.
    ///
    /// # Errors
    /// It does not answer in time.
    pub fn store_status(&self, host: &Host) -> Result<StatusResponse> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let connector = TlsConnector::new(client_config(&host.store_tls())?);
            let channel = Endpoint::from_shared(host.store_client_url())?.connect_with_connector_lazy(connector);
            let mut client = MaintenanceClient::new(channel);
            let answer = tokio::time::timeout(ANSWER_MAX, client.status(StatusRequest {})).await;
            let answer = answer.with_context(|| format!("the store on {} does not answer", host.name))?;
            let answer = answer.map_err(|status| anyhow!("the store on {}: {}", host.name, status.message()))?;
            Ok(answer.into_inner())
        })
    }

    /// The master whose controllers lead.
    ///
    /// # Errors
    /// The API does not answer, or nobody holds the Lease.
    pub fn controllers_leader(&self) -> Result<Host> {
        self.lease_holder("kube-controller-manager")
    }

    /// The master whose scheduler leads.
    ///
    /// # Errors
    /// The API does not answer, or nobody holds the Lease.
    pub fn scheduler_leader(&self) -> Result<Host> {
        self.lease_holder("kube-scheduler")
    }

    fn lease_holder(&self, lease: &str) -> Result<Host> {
        let lease = self.kubectl().get(&["lease", "-n", "kube-system", lease])?;
        let holder = lease["spec"]["holderIdentity"].as_str().context("nobody holds the Lease")?.to_owned();
        let masters = self.spec.masters();
        masters.into_iter().find(|host| host.name == holder).with_context(|| format!("{holder} is no master"))
    }
}
