//! The writes of the server's own controllers. Several masters may make the same one at once.

use super::{ObjectUpdater, Pipeline, create_object, update_object};
use serde_json::Value;
use xebec_api::{Status, meta};
use xebec_apiserver_core::request::{Verb, WriteOptions};

/// Creates an object, unless it exists.
pub async fn ensure(pipeline: &Pipeline, group: &str, resource: &str, object: &Value) -> Result<(), Status> {
    let served = pipeline.objects.registry.preferred(group, resource).ok_or_else(Status::path_not_found)?;
    let namespace = meta::namespace(object);
    let name = meta::name(object);
    if pipeline.objects.get(served, namespace, name).await?.is_some() {
        return Ok(());
    }

    let request = pipeline.own_request(served, Verb::Create, namespace, "");
    let object = served.typed(object.clone());
    match create_object(pipeline, &request, object, &WriteOptions::default()).await {
        Ok(_) => Ok(()),
        // Another master was faster.
        Err(status) if status.code == 409 => Ok(()),
        Err(status) => Err(status),
    }
}

/// Creates an object if it is missing, then updates it to what `wanted` returns for the stored one; `None` leaves it
/// unchanged.
pub async fn reconcile(
    pipeline: &Pipeline,
    group: &str,
    resource: &str,
    object: &Value,
    wanted: impl Fn(&Value) -> Option<Value> + Send + Sync,
) -> Result<(), Status> {
    ensure(pipeline, group, resource, object).await?;
    update(pipeline, (group, resource, ""), object, wanted).await
}

/// Updates an object's status to what `wanted` returns for the stored object.
pub async fn update_status(
    pipeline: &Pipeline,
    group: &str,
    resource: &str,
    object: &Value,
    wanted: impl Fn(&Value) -> Option<Value> + Send + Sync,
) -> Result<(), Status> {
    update(pipeline, (group, resource, "status"), object, wanted).await
}

/// Updates an object, or one of its subresources, to what `wanted` returns for the stored one.
pub async fn update(
    pipeline: &Pipeline,
    (group, resource, subresource): (&str, &str, &str),
    object: &Value,
    wanted: impl Fn(&Value) -> Option<Value> + Send + Sync,
) -> Result<(), Status> {
    struct Reconcile<'a, F>(&'a F);
    impl<F: Fn(&Value) -> Option<Value> + Send + Sync> ObjectUpdater for Reconcile<'_, F> {
        fn apply(&mut self, stored: &Value) -> Result<Value, Status> {
            Ok((self.0)(stored).unwrap_or_else(|| stored.clone()))
        }
    }

    let served = pipeline.objects.registry.preferred(group, resource).ok_or_else(Status::path_not_found)?;
    let mut request = pipeline.own_request(served, Verb::Update, meta::namespace(object), meta::name(object));
    request.info.subresource = subresource.to_owned();
    let mut change = Reconcile(&wanted);
    update_object(pipeline, &request, meta::name(object), &WriteOptions::default(), &mut change).await.map(drop)
}
