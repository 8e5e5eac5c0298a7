//! The write pipeline, the same for every kind: admission, validation, and one compare-and-set transaction.

mod attempt;
mod autoscaler;
mod cause;
pub mod commit;
mod create;
mod delete;
mod partial;
mod pipeline;
mod quota;
mod reconcile;
mod requests;
mod space;
mod update;
mod written;

pub use attempt::scale_to_update;
pub use cause::Cause;
pub use create::{check_name, create_object};
pub use delete::{Deleted, delete_object};
pub use pipeline::Pipeline;
pub use reconcile::{ensure, reconcile, update, update_status};
pub use update::{ObjectUpdater, update_object};
pub use written::{Written, WrittenObject};

use crate::objects::Stored;
use crate::request::ResourceRequest;
use xebec_api::Status;
use xebec_apiserver_core::request::Verb;

/// Reads what admission needs from the store before the request's body is decoded, so that the object goes from there
/// to its commit without a wait, in the CPU's cache. An update that must read its object does both in one round trip.
pub async fn prefetch(request: &ResourceRequest) -> Result<(), Status> {
    let objects = &request.objects;
    let guesses = || objects.caches.running(&objects.prefix_of(&request.served)).is_some();
    if request.info.verb == Verb::Create || (guesses() && !partial::applies_to(request)) {
        request.freshness.revision(objects).await?;
    }
    Ok(())
}

/// Reads the object that a request changes, and in the same round trip what its admission needs from the store.
async fn read_for_write(request: &ResourceRequest, name: &str) -> Result<Option<Stored>, Status> {
    let objects = &request.objects;
    let stored = objects.get(&request.served, &request.info.namespace, name);
    Ok(tokio::try_join!(stored, request.freshness.revision(objects))?.0)
}
