//! The write pipeline, the same for every kind: admission, validation, and one compare-and-set transaction.

pub mod commit;
mod create;
mod delete;
mod own_writes;
mod quota;
mod update;

pub use create::{check_name, create_object};
pub use delete::{Deleted, delete_object};
pub use own_writes::OwnWrites;
pub use update::{ObjectUpdater, Written, update_object};

use crate::handlers::ResourceRequest;
use crate::objects::Stored;
use xebec_api::Status;

/// Reads the object that a request changes, and in the same round trip what its admission needs from the store.
async fn read_for_write(request: &ResourceRequest, name: &str) -> Result<Option<Stored>, Status> {
    let objects = &request.app.objects;
    let stored = objects.get(&request.served, &request.info.namespace, name);
    Ok(tokio::try_join!(stored, request.freshness.revision(objects))?.0)
}
