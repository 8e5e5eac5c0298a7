//! Leader lookup: the store's from the Status RPC, the scheduler's and the controllers' from their Leases.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use tonic::transport::Endpoint;
use xebec_pki::{TlsConnector, client_config};
use xebec_proto::etcdserverpb::{StatusRequest, StatusResponse, maintenance_client::MaintenanceClient};

use crate::{Cluster, Host, admin::Admin};

/// Timeout of a Status RPC.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

impl Cluster {
    /// The running master whose store member is the leader.
    ///
    /// # Errors
    /// No member responds, or there is no leader.
    pub fn store_leader(&self) -> Result<Host> {
        let masters = self.spec.masters().into_iter();
        let mut last = anyhow!("no master is running");
        for host in masters.filter(|host| self.component(host).pid().is_some()) {
            match self.store_status(&host) {
                Ok(status) if status.header.is_some_and(|header| header.member_id == status.leader) => return Ok(host),
                Ok(_) => last = anyhow!("the store has no leader"),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// The Status response of a master's store member. Blocks; must not be called from async code.
    ///
    /// # Errors
    /// The RPC fails or times out.
    pub fn store_status(&self, host: &Host) -> Result<StatusResponse> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let connector = TlsConnector::new(client_config(&host.store_tls())?);
            let channel = Endpoint::from_shared(host.store_client_url())?.connect_with_connector_lazy(connector);
            let mut client = MaintenanceClient::new(channel);
            let answer = tokio::time::timeout(STATUS_TIMEOUT, client.status(StatusRequest {})).await;
            let answer = answer.with_context(|| format!("the store on {} did not respond in time", host.name))?;
            let answer = answer.map_err(|status| anyhow!("the store on {}: {}", host.name, status.message()))?;
            Ok(answer.into_inner())
        })
    }

    /// The master whose controllers are the leader.
    ///
    /// # Errors
    /// The API request fails, or the Lease has no holder.
    pub fn controllers_leader(&self) -> Result<Host> {
        self.lease_holder("kube-controller-manager")
    }

    /// The master whose scheduler is the leader.
    ///
    /// # Errors
    /// The API request fails, or the Lease has no holder.
    pub fn scheduler_leader(&self) -> Result<Host> {
        self.lease_holder("kube-scheduler")
    }

    fn lease_holder(&self, lease: &str) -> Result<Host> {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{lease}");
        let lease = Admin::new(self, None).get(&path)?;
        let holder = lease["spec"]["holderIdentity"].as_str().context("the Lease has no holder")?.to_owned();
        let masters = self.spec.masters();
        masters
            .into_iter()
            .find(|host| host.name == holder)
            .with_context(|| format!("the Lease's holder {holder} is not a master"))
    }
}
