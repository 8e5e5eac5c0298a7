//! Pods whose containers are processes on this machine.

use std::{fs, io, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction, Pod};
use xebec_client::EventType;
use xebec_node_core::{actual::Actual, lost_containers, plan::Intent, pod, status::Details};
use xebec_proto::cri::{CdiDevice, ContainerConfig};

use super::PodHost;
use crate::{
    cdi,
    kubelet::{
        Kubelet,
        config::{self, ContainerInputs},
        environment::EnvironmentError,
        hooks::{Hook, HookError},
        images::ImageRequest,
        pod_volumes::ReadyVolumes,
        start::NotStarted,
        worker::{Step, Worker},
    },
    runtime::ImageInfo,
};

pub(super) struct LinuxHost;

#[async_trait]
impl PodHost for LinuxHost {
    fn may_have_leftovers(&self, kubelet: &Kubelet, uid: &str) -> bool {
        kubelet.settings.pod_dir(uid).exists()
    }

    fn sync_volumes(&self, worker: &mut Worker, step: &Step) -> io::Result<()> {
        if step.intent == Intent::Run {
            worker.kubelet.create_pod_dirs(pod::uid(&step.pod))?;
        }
        worker.volumes.sync(&step.pod);
        Ok(())
    }

    fn checkpoint_dir(&self, kubelet: &Kubelet, uid: &str) -> Option<PathBuf> {
        Some(kubelet.settings.pod_dir(uid))
    }

    async fn remove_pod_files(&self, kubelet: &Arc<Kubelet>, uid: &str) {
        kubelet.remove_pod_files(uid).await;
    }

    async fn prepare_sandbox(&self, kubelet: &Kubelet, pod: &Pod) -> io::Result<()> {
        kubelet.import_images().await;
        fs::create_dir_all(kubelet.pod_logs_dir(pod))?;
        for (reason, message) in config::resolver(kubelet, pod).1 {
            kubelet.event(pod, None, EventType::Warning, reason, message);
        }
        Ok(())
    }

    fn runtime_class<'a>(&self, pod: &'a Pod) -> Option<&'a str> {
        pod::spec(pod).runtime_class_name.as_deref().filter(|class| !class.is_empty())
    }

    async fn image(&self, worker: &Worker, request: ImageRequest<'_>) -> Result<ImageInfo, NotStarted> {
        worker.ensure_image(request).await
    }

    async fn environment(
        &self,
        kubelet: &Kubelet,
        pod: &Pod,
        spec: &Container,
        pod_ips: &[String],
        volumes: &ReadyVolumes,
    ) -> Result<Vec<(String, String)>, EnvironmentError> {
        kubelet.environment(pod, spec, pod_ips, volumes).await
    }

    async fn configure(&self, inputs: ContainerInputs) -> Result<ContainerConfig, NotStarted> {
        // A `subPath` may be on a server that does not respond.
        let built = tokio::task::spawn_blocking(move || (config::container(&inputs), inputs)).await;
        let (container, inputs) = built.map_err(NotStarted::config)?;
        let mut container = container.map_err(NotStarted::config)?;

        let kubelet = &inputs.kubelet;
        if let Some(devices) = &kubelet.settings.device_plugins {
            let align =
                |resource: &str, choice| kubelet.aligned_choice(&inputs.pod, &inputs.spec.name, resource, choice);
            let allocated =
                devices.allocate(&align, &inputs.pod, &inputs.spec, &inputs.sandbox_id, &mut container).await;
            allocated.map_err(NotStarted::config)?;
        }
        if let Some(resources) = &kubelet.settings.dynamic_resources {
            let ids = resources.cdi_ids(&inputs.pod, &inputs.spec).await.map_err(NotStarted::config)?;
            container.cdi_devices.extend(ids.into_iter().map(|name| CdiDevice { name }));
        }

        let runtime = &kubelet.settings.runtime;
        if !container.cdi_devices.is_empty() && !runtime.supports_cdi().await.map_err(NotStarted::config)? {
            cdi::inject(&mut container, &cdi::SPEC_DIRS).map_err(NotStarted::config)?;
        }
        Ok(container)
    }

    async fn started(&self, worker: &Worker, step: &Step, spec: &Container, id: &str) -> Result<(), NotStarted> {
        worker.post_start(step, &spec.name, id).await
    }

    fn complete(&self, kubelet: &Kubelet, pod: &Pod, mut actual: Actual) -> Actual {
        kubelet.add_termination_messages(pod, &mut actual);
        if pod::has_ended(pod) { actual } else { lost_containers::restore(pod, actual) }
    }

    fn describe(&self, kubelet: &Kubelet, pod: &Pod, details: &mut Details) {
        details.devices = kubelet.device_health(pod);
    }

    fn fixed_verdict(&self) -> Option<bool> {
        None
    }

    async fn call_http_hook(&self, hook: &Hook, get: &HTTPGetAction, limit: Duration) -> Result<(), HookError> {
        hook.http_get(get, limit).await
    }

    fn route(&self, target: SocketAddr) -> io::Result<SocketAddr> {
        Ok(target)
    }
}
