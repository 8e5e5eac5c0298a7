//! The registered DRA drivers, their two RPCs, and what they report.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::{Status, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;
use xebec_node_core::{
    device_health::DeviceHealth,
    resource_claims::{Claim, Device},
};
use xebec_proto::pluginregistration::PluginInfo;

use super::{DraError, health::HealthWatch};
use crate::{
    grpc_socket::{self, unix_channel},
    proto::dra as api,
};

/// The services that the agent speaks, the preferred one first.
const SERVICES: [&str; 2] = ["v1.DRAPlugin", "v1beta1.DRAPlugin"];
const PREPARE: &str = "NodePrepareResources";
const UNPREPARE: &str = "NodeUnprepareResources";
const NO_RESULT: &str = "the response has no result for the claim";
/// Time for a driver to respond, as upstream.
const RPC_TIMEOUT: Duration = Duration::from_secs(45);
const INSTANCES_MAX: usize = 256;

/// One process of a driver. During a rolling update a driver has two.
#[derive(Clone)]
pub(super) struct Instance {
    driver: String,
    /// Its socket in `plugins_registry`, which it deletes to deregister.
    registration: PathBuf,
    endpoint: PathBuf,
    service: &'static str,
    channel: Channel,
    health: Option<Arc<HealthWatch>>,
}

#[derive(Default)]
pub(crate) struct Drivers {
    /// The oldest first.
    instances: Mutex<Vec<Instance>>,
    health_changed: watch::Sender<()>,
}

impl Drivers {
    /// The error goes to the driver.
    pub(crate) fn register(&self, info: &PluginInfo, registration: &Path, endpoint: PathBuf) -> io::Result<()> {
        let service = SERVICES.into_iter().find(|service| info.supported_versions.iter().any(|own| own == service));
        let service =
            service.ok_or_else(|| io::Error::other(format!("a DRA driver must support {}", SERVICES.join(" or "))))?;
        if let Some(problem) = xebec_api::name_rules::dns_subdomain(&info.name.to_lowercase()).first() {
            return Err(io::Error::other(format!("invalid driver name {:?}: {problem}", info.name)));
        }

        let mut instances = self.instances.lock();
        instances.retain(|old| old.registration != registration && old.registration.exists());
        if instances.len() >= INSTANCES_MAX {
            return Err(io::Error::other(format!("a node has at most {INSTANCES_MAX} DRA drivers")));
        }

        let channel = unix_channel(endpoint.clone());
        let health = HealthWatch::start(info, channel.clone(), self.health_changed.clone()).map(Arc::new);
        instances.push(Instance {
            driver: info.name.clone(),
            registration: registration.into(),
            endpoint,
            service,
            channel,
            health,
        });
        tracing::info!(driver = info.name, service, "DRA driver registered");
        Ok(())
    }

    /// The drivers that are registered, or were at the last call.
    pub(super) fn names(&self) -> BTreeSet<String> {
        let mut instances = self.instances.lock();
        let names = instances.iter().map(|instance| instance.driver.clone()).collect();
        instances.retain(|instance| instance.registration.exists());
        names
    }

    /// What the newest instance of its driver that reports on a device says of it.
    pub(super) fn health(&self, device: &Device) -> DeviceHealth {
        let instances = self.instances.lock();
        let mut of_driver = instances.iter().rev().filter(|each| each.driver == device.driver);
        of_driver.find_map(|instance| instance.health.as_ref()?.get(device)).unwrap_or_default()
    }

    /// Signals that the health of some device has changed.
    pub(crate) fn health_changes(&self) -> watch::Receiver<()> {
        self.health_changed.subscribe()
    }

    /// A driver's newest instance that listens. One that was killed leaves its sockets behind.
    pub(super) async fn find(&self, driver: &str) -> Result<Instance, DraError> {
        let candidates: Vec<_> =
            self.instances.lock().iter().rev().filter(|each| each.driver == driver).cloned().collect();
        for instance in candidates {
            if instance.registration.exists() && grpc_socket::connect(&instance.endpoint).await.is_ok() {
                return Ok(instance);
            }
        }
        Err(DraError::NotRegistered(driver.to_owned()))
    }
}

impl Instance {
    pub(super) async fn prepare(&self, claim: &Claim) -> Result<Vec<Device>, DraError> {
        let mut response: api::NodePrepareResourcesResponse = self.call(PREPARE, claim).await?;
        let result = response.claims.remove(&claim.uid).ok_or_else(|| self.failed(PREPARE, NO_RESULT))?;
        if !result.error.is_empty() {
            return Err(self.failed(PREPARE, &result.error));
        }
        Ok(result.devices.into_iter().map(|prepared| self.device(prepared)).collect())
    }

    pub(super) async fn unprepare(&self, claim: &Claim) -> Result<(), DraError> {
        let response: api::NodeUnprepareResourcesResponse = self.call(UNPREPARE, claim).await?;
        match response.claims.get(&claim.uid).map_or(NO_RESULT, |result| &result.error) {
            "" => Ok(()),
            error => Err(self.failed(UNPREPARE, error)),
        }
    }

    fn device(&self, prepared: api::Device) -> Device {
        let mut device = Device::default();
        device.driver = self.driver.clone();
        device.pool = prepared.pool_name;
        device.name = prepared.device_name;
        device.requests = prepared.request_names;
        device.cdi_ids = prepared.cdi_device_ids;
        device.share_id = prepared.share_id;
        device
    }

    async fn call<R: prost::Message + Default + 'static>(
        &self,
        rpc: &'static str,
        claim: &Claim,
    ) -> Result<R, DraError> {
        let claim = api::Claim { namespace: claim.namespace.clone(), uid: claim.uid.clone(), name: claim.name.clone() };
        let request = tonic::Request::new(api::Request { claims: vec![claim] });
        let path = format!("/k8s.io.kubelet.pkg.apis.dra.{}/{rpc}", self.service).parse().expect("made of constants");

        let mut grpc = Grpc::new(self.channel.clone());
        let response = async {
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            grpc.unary(request, path, ProstCodec::default()).await
        };
        match tokio::time::timeout(RPC_TIMEOUT, response).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(self.failed(rpc, status.message())),
            Err(_) => Err(self.failed(rpc, &format!("no response within {RPC_TIMEOUT:?}"))),
        }
    }

    fn failed(&self, rpc: &'static str, message: &str) -> DraError {
        DraError::Driver { driver: self.driver.clone(), rpc, message: message.to_owned() }
    }
}
