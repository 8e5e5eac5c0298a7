//! Writes through autoscaling/v1, which carries parts of both spec and status in annotations. Any write may change those, and a
//! round trip reorders the metrics. So what a write does not own is taken from the stored v2. An immutable spec with
//! fields that the written version lacks is kept in the same way.

use crate::objects::Stored;
use crate::request::ResourceRequest;
use bytes::Bytes;
use serde_json::Value;
use xebec_api::{Status, codec, meta};

/// Encodes a new version of any object. An autoscaler in v1 first gets the `kept` top-level fields of the stored one.
pub(super) async fn encode_keeping(
    request: &ResourceRequest,
    stored: &Stored,
    new: &mut Value,
    kept: &[&str],
) -> Result<Bytes, Status> {
    let served = &request.served;
    let objects = &request.objects;
    if served.descriptor.is("autoscaling", "HorizontalPodAutoscaler")
        && served.converts()
        && let Ok(mut before) = codec::decode_any(&stored.bytes)
        && meta::api_version(&before) == served.storage.api_version()
        && let Some(storage) = objects.registry.preferred("autoscaling", "horizontalpodautoscalers")
    {
        let mut object = served.in_storage_version(new.take());
        for field in kept {
            object[field] = before[field].take();
        }

        let encoded = storage.encode(&object)?;
        *new = served.typed(object);
        return Ok(encoded);
    }

    if served.descriptor.strategy.keeps_stored_spec && served.converts() {
        let unreadable = |error| Status::internal_error(&format!("the stored object cannot be read: {error}"));
        let mut whole = new.clone();
        whole["spec"] = codec::decode_any(&stored.bytes).map_err(unreadable)?["spec"].take();
        return objects.encode(served, &whole).await;
    }
    objects.encode(served, new).await
}
