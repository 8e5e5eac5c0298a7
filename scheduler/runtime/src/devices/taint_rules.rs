//! The watch of DeviceTaintRules, which only some Kubernetes versions serve in `resource.k8s.io/v1`.
//!
//! Rules count while the scheduler can list that version. It tries at intervals, because the cluster's version is raised and lowered
//! under it, and a reflector would report each miss as a failure.

use std::{borrow::Cow, sync::Arc, time::Duration};

use k8s_openapi::{api::resource::v1alpha3::DeviceTaintRuleSpec, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::{Api, Resource, api::ListParams, core::ClusterResourceScope};
use serde::Deserialize;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};
use xebec_client::{
    cache::{Cache, Change},
    error_text::with_causes,
    failure,
};
use xebec_scheduler_core::DeviceInventory;

use super::Devices;

/// Pause between two tries, and the pause after one that got no clear response.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// k8s-openapi has only v1alpha3, with the same spec.
#[derive(Clone, Debug, Deserialize)]
struct DeviceTaintRule {
    metadata: ObjectMeta,
    spec: DeviceTaintRuleSpec,
}

impl Resource for DeviceTaintRule {
    type DynamicType = ();
    type Scope = ClusterResourceScope;

    fn kind(_: &()) -> Cow<'_, str> {
        "DeviceTaintRule".into()
    }

    fn group(_: &()) -> Cow<'_, str> {
        "resource.k8s.io".into()
    }

    fn version(_: &()) -> Cow<'_, str> {
        "v1".into()
    }

    fn plural(_: &()) -> Cow<'_, str> {
        "devicetaintrules".into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl Devices {
    /// Runs for ever. `known` is notified once the rules are listed, or turn out not to count.
    pub(super) async fn follow_taint_rules(&self, known: Arc<Notify>) {
        let rules = Api::<DeviceTaintRule>::all(self.client.clone());
        let params = ListParams::default().limit(1);
        let mut watch: Option<DropGuard> = None;

        loop {
            let pause = match rules.list(&params).await {
                Ok(_) => {
                    if watch.is_none() {
                        watch = Some(self.watch_taint_rules(known.clone()).drop_guard());
                    }
                    PROBE_INTERVAL
                }
                Err(error) if failure::is_not_found(&error) || failure::is_forbidden(&error) => {
                    if watch.take().is_some() {
                        tracing::info!(error = with_causes(&error), "DeviceTaintRules no longer apply");
                        self.update(DeviceInventory::clear_taint_rules);
                    }
                    known.notify_one();
                    PROBE_INTERVAL
                }
                // The other watches report an API server that is down.
                Err(_) => RETRY_PAUSE,
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns what stops the watch.
    fn watch_taint_rules(&self, known: Arc<Notify>) -> CancellationToken {
        let stop = self.term.child_token();
        let cache = Cache::<DeviceTaintRule>::start(self.client.clone(), stop.clone());

        let devices = Self { term: stop.clone(), ..self.clone() };
        cache.on_change(move |change| devices.taint_rule_changed(change));
        cache.on_list(move || known.notify_one());
        stop
    }

    fn taint_rule_changed(&self, change: &Change<DeviceTaintRule>) {
        let old = change.old.as_ref().map(|rule| &rule.spec);
        let new = change.new.as_ref().map(|rule| &rule.spec);

        // A new rule frees no device, and neither does the status that the eviction controller writes.
        if old.is_none() {
            self.restrict(|inventory| inventory.set_taint_rule(&change.key.name, new));
        } else if old != new {
            self.update(|inventory| inventory.set_taint_rule(&change.key.name, new));
        }
    }
}
