//! Post-start hooks and the API server's own controllers: bootstrap objects, the `kubernetes` Service and its endpoints,
//! compaction, the expiry of Events and PodCertificateRequests, CRDs, local APIServices, ServiceCIDRs and the flow control
//! configuration.

mod api_services;
mod authentication_trust;
mod bootstrap;
mod compaction;
mod controller_rights;
mod crd;
mod endpoints;
mod event_expiry;
mod flow_control;
mod pod_certificates;
mod policy_status;
mod rbac;
mod service_cidr;
mod storage_migration;

pub use api_services::register_api_services;
pub use bootstrap::bootstrap;
pub use compaction::compact;
pub use crd::run_crd_controller;
pub use endpoints::{live_masters, run_endpoint_reconciler};
pub use event_expiry::expire_events;
pub use flow_control::run_flow_control;
pub use pod_certificates::expire_pod_certificate_requests;
pub use policy_status::run_policy_status_controller;
pub use rbac::extend_policy;
pub use service_cidr::run_service_cidrs;
pub use storage_migration::migrate_storage_versions;

use crate::app::App;
use crate::handlers::ResourceRequest;
use serde_json::Value;
use std::sync::Arc;
use xebec_api::{Status, meta};
use xebec_apiserver_core::request::{Verb, WriteOptions};

/// Creates an object, unless it exists.
async fn ensure(app: &Arc<App>, group: &str, resource: &str, object: &Value) -> Result<(), Status> {
    let served = app.objects.registry.preferred(group, resource).ok_or_else(Status::path_not_found)?;
    let namespace = meta::namespace(object);
    let name = meta::name(object);
    if app.objects.get(served, namespace, name).await?.is_some() {
        return Ok(());
    }

    let request = ResourceRequest::internal(app, served, Verb::Create, namespace, "");
    let object = served.typed(object.clone());
    match crate::storage::create_object(&request, object, &WriteOptions::default()).await {
        Ok(_) => Ok(()),
        // Another master was faster.
        Err(status) if status.code == 409 => Ok(()),
        Err(status) => Err(status),
    }
}

/// Creates an object if it is missing, then updates it to what `wanted` returns for the stored one; `None` leaves it
/// unchanged.
async fn reconcile(
    app: &Arc<App>,
    group: &str,
    resource: &str,
    object: &Value,
    wanted: impl Fn(&Value) -> Option<Value> + Send + Sync,
) -> Result<(), Status> {
    ensure(app, group, resource, object).await?;
    update(app, (group, resource, ""), object, wanted).await
}

/// Updates an object's status to what `wanted` returns for the stored object.
pub async fn update_status(
    app: &Arc<App>,
    group: &str,
    resource: &str,
    object: &Value,
    wanted: impl Fn(&Value) -> Option<Value> + Send + Sync,
) -> Result<(), Status> {
    update(app, (group, resource, "status"), object, wanted).await
}

async fn update(
    app: &Arc<App>,
    (group, resource, subresource): (&str, &str, &str),
    object: &Value,
    wanted: impl Fn(&Value) -> Option<Value> + Send + Sync,
) -> Result<(), Status> {
    struct Reconcile<'a, F>(&'a F);
    impl<F: Fn(&Value) -> Option<Value> + Send + Sync> crate::storage::ObjectUpdater for Reconcile<'_, F> {
        fn apply(&mut self, stored: &Value) -> Result<Value, Status> {
            Ok((self.0)(stored).unwrap_or_else(|| stored.clone()))
        }
    }

    let served = app.objects.registry.preferred(group, resource).ok_or_else(Status::path_not_found)?;
    let mut request = ResourceRequest::internal(app, served, Verb::Update, meta::namespace(object), meta::name(object));
    request.info.subresource = subresource.to_owned();
    let mut change = Reconcile(&wanted);
    crate::storage::update_object(&request, meta::name(object), &WriteOptions::default(), &mut change).await.map(drop)
}
