//! Follows the health stream of one instance of a DRA driver, for as long as the instance is registered.
//!
//! When the stream ends, its reports are forgotten and it is opened again after a pause. A driver that advertises the service and
//! does not implement it is asked only once. Nothing is saved: after a restart of the agent, the drivers report again.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status, Streaming, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;
use xebec_node_core::{
    device_health::{DeviceHealth, Health},
    health_reports::{Report, Reports},
    resource_claims::Device,
};
use xebec_proto::pluginregistration::PluginInfo;

use crate::proto::dra_health as api;

/// The services that the agent speaks, the preferred one first.
const SERVICES: [&str; 2] = ["v1.DRAResourceHealth", "v1alpha1.DRAResourceHealth"];
/// Pause before a stream is opened again, as upstream.
const RETRY: Duration = Duration::from_secs(5);

/// Dropping it ends the stream.
pub(super) struct HealthWatch {
    reports: Arc<Mutex<Reports>>,
    _task: AbortOnDropHandle<()>,
}

impl HealthWatch {
    /// `None` if the driver does not advertise the service. `changed` signals each change of a device's health or message.
    pub(super) fn start(info: &PluginInfo, channel: Channel, changed: watch::Sender<()>) -> Option<Self> {
        let service = SERVICES.into_iter().find(|service| info.supported_versions.iter().any(|own| own == service))?;
        let reports = Arc::<Mutex<Reports>>::default();
        let follower = Follower { driver: info.name.clone(), service, channel, reports: reports.clone(), changed };
        Some(Self { reports, _task: AbortOnDropHandle::new(tokio::spawn(follower.run())) })
    }

    pub(super) fn get(&self, device: &Device) -> Option<DeviceHealth> {
        self.reports.lock().get(device)
    }
}

struct Follower {
    driver: String,
    service: &'static str,
    channel: Channel,
    reports: Arc<Mutex<Reports>>,
    changed: watch::Sender<()>,
}

impl Follower {
    async fn run(self) {
        loop {
            let error = self.follow().await.err();
            self.forget_reports();
            tracing::debug!(
                driver = self.driver,
                error = error.as_ref().map(Status::message),
                "DRA health stream ended"
            );

            if error.is_some_and(|error| error.code() == Code::Unimplemented) {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn follow(&self) -> Result<(), Status> {
        let mut responses = self.open().await?;
        let opened = Instant::now();
        loop {
            let expiry = self.reports.lock().next_expiry();
            let left = expiry.unwrap_or(Duration::MAX).saturating_sub(opened.elapsed());
            let devices = match tokio::time::timeout(left, responses.message()).await {
                Ok(Ok(Some(response))) => response.devices,
                Ok(Ok(None)) => return Ok(()),
                Ok(Err(status)) => return Err(status),
                Err(_) => Vec::new(),
            };

            if self.reports.lock().update(devices.into_iter().map(report).collect(), opened.elapsed()) {
                self.changed.send_replace(());
            }
        }
    }

    async fn open(&self) -> Result<Streaming<api::Response>, Status> {
        let path = format!("/{}/NodeWatchResources", self.service).parse().expect("made of constants");
        let codec = ProstCodec::<api::Request, api::Response>::default();

        let mut grpc = Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(grpc.server_streaming(tonic::Request::new(api::Request {}), path, codec).await?.into_inner())
    }

    fn forget_reports(&self) {
        let forgotten = std::mem::take(&mut *self.reports.lock());
        if forgotten.next_expiry().is_some() {
            self.changed.send_replace(());
        }
    }
}

fn report(reported: api::DeviceHealth) -> Report {
    let health = match reported.health() {
        api::HealthStatus::Healthy => Health::Healthy,
        api::HealthStatus::Unhealthy => Health::Unhealthy,
        api::HealthStatus::Unknown => Health::Unknown,
    };
    let names = reported.device.unwrap_or_default();
    Report {
        pool: names.pool_name,
        device: names.device_name,
        health,
        message: reported.message,
        timeout_seconds: reported.health_check_timeout_seconds,
    }
}
