//! Partial updates: a status update, a binding or a Lease's renewal goes through the write pipeline without the bulk of its
//! object, which stays in its stored bytes.

use crate::request::ResourceRequest;
use bytes::Bytes;
use std::sync::LazyLock;
use xebec_api::codec::{self, FieldMask};

/// What these updates cannot change, and what neither their validation nor a built-in admission plugin reads. The check
/// of a container's restart needs the containers: it rejects the part, and the update is tried again on the whole pod.
static UNREAD: LazyLock<FieldMask> = LazyLock::new(|| {
    let of_pods = [
        "affinity",
        "containers",
        "ephemeralContainers",
        "initContainers",
        "resources",
        "securityContext",
        "tolerations",
        "topologySpreadConstraints",
        "volumes",
    ];
    FieldMask::new(&[("core.v1.PodSpec", &of_pods)])
});

/// A larger object is decoded whole, so that the limits of its size apply to all of it.
const OBJECT_BYTES_MAX: usize = 64 * 1024;
const FIELD_SETS: [&str; 3] = ["metadata", "managedFields", "fieldsV1"];
/// What else an update may change, and thus take from another field manager.
const OWNED_METADATA: [&str; 5] = ["labels", "annotations", "finalizers", "ownerReferences", "generateName"];

/// Whether a request may be tried as a partial update.
pub(super) fn applies_to(request: &ResourceRequest) -> bool {
    let is_report = match request.info.subresource.as_str() {
        "status" | "binding" => true,
        _ => request.served.descriptor.strategy.is_heartbeat,
    };
    is_report && request.served.is_served_as_stored()
}

/// Whether two partial objects differ only in fields that were not decoded. Defaulting fills those in again, and
/// [`Undecoded::join`] discards that.
pub(super) fn is_same_where_decoded(first: &[u8], second: &[u8]) -> bool {
    matches!((UNREAD.strip(first), UNREAD.strip(second)), (Ok(first), Ok(second)) if first == second)
}

/// The part of a stored object that an update does not decode.
pub(super) struct Undecoded {
    stored: Bytes,
    /// The field sets that the update cannot affect. Each is replaced by a [`placeholder`], so that its entry keeps its place.
    field_sets: Vec<Vec<u8>>,
    tracks_fields: bool,
}

impl Undecoded {
    /// Splits an enveloped object into what a write to `subresource` decodes, and the rest.
    pub(super) fn split(stored: &Bytes, subresource: &str) -> Option<(Bytes, Self)> {
        if stored.len() > OBJECT_BYTES_MAX {
            return None;
        }

        let tracks_fields = subresource != "binding";
        let written = if subresource == "status" { r#""f:status""# } else { r#""f:spec""# };
        let mut field_sets = Vec::new();
        let mut set_aside = |field_set: &[u8]| {
            if tracks_fields && String::from_utf8_lossy(field_set).contains(written) {
                return None;
            }
            field_sets.push(field_set.to_vec());
            Some(placeholder(field_sets.len() - 1))
        };

        let stripped = UNREAD.strip(stored).ok()?;
        let decoded = codec::replace_at(&stripped, &FIELD_SETS, &mut set_aside).ok()?;
        Some((decoded.into(), Self { stored: stored.clone(), field_sets, tracks_fields }))
    }

    /// The whole new object; `None` if the update turns out to concern what it did not decode.
    pub(super) fn join(&self, updated: &[u8]) -> Option<Bytes> {
        let is_kept = |field| codec::is_same_at(&self.stored, updated, &["metadata", field]);
        if self.tracks_fields && !self.field_sets.is_empty() && !OWNED_METADATA.into_iter().all(is_kept) {
            return None;
        }

        let placeholders: Vec<_> = (0..self.field_sets.len()).map(placeholder).collect();
        let mut returned = vec![0_usize; placeholders.len()];
        let mut put_back = |field_set: &[u8]| {
            let index = placeholders.iter().position(|placeholder| placeholder == field_set)?;
            returned[index] += 1;
            Some(self.field_sets[index].clone())
        };
        let tracked = codec::replace_at(updated, &FIELD_SETS, &mut put_back).ok()?;

        // An entry may have been extended, or merged with another.
        if returned.iter().any(|count| *count != 1) {
            return None;
        }

        let whole = UNREAD.restore(&tracked, &self.stored).ok()?;
        (whole.len() <= OBJECT_BYTES_MAX).then(|| whole.into())
    }
}

/// A `FieldsV1` message with one field that no object has.
fn placeholder(index: usize) -> Vec<u8> {
    let mut message = Vec::new();
    prost::encoding::string::encode(1, &format!(r#"{{"f:undecoded-{index}":{{}}}}"#), &mut message);
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use xebec_api::GroupVersionKind;

    fn encode(pod: &Value) -> Bytes {
        codec::encode_envelope(&GroupVersionKind::new("", "v1", "Pod"), pod).unwrap().into()
    }

    fn pod() -> Value {
        json!({"metadata": {"name": "p", "labels": {"a": "b"}, "managedFields": [
                {"manager": "user", "fieldsV1": {"f:metadata": {"f:labels": {"f:a": {}}}, "f:spec": {"f:containers": {}}}},
                {"manager": "kubelet", "fieldsV1": {"f:status": {"f:phase": {}}}}]},
            "spec": {"containers": [{"name": "c"}], "volumes": [{"name": "v"}]}, "status": {"phase": "Pending"}})
    }

    fn update(subresource: &str, change: fn(&mut Value)) -> Option<Bytes> {
        let (part, undecoded) = Undecoded::split(&encode(&pod()), subresource).unwrap();
        let mut part = codec::decode_any(&part).unwrap();
        assert!(!part.to_string().contains("volumes") && !part.to_string().contains("f:spec"), "{part}");

        change(&mut part);
        undecoded.join(&encode(&part))
    }

    #[test]
    fn a_partial_update_gives_the_bytes_of_a_whole_one() {
        let report: fn(&mut Value) = |pod| {
            pod["status"]["podIP"] = "10.0.0.1".into();
            pod["metadata"]["managedFields"][1]["fieldsV1"]["f:status"]["f:podIP"] = json!({});
            pod["metadata"]["managedFields"].as_array_mut().unwrap().reverse();
        };
        let bind: fn(&mut Value) = |pod| {
            pod["spec"]["nodeName"] = "n".into();
            pod["metadata"]["labels"]["zone"] = "z".into();
        };

        for (subresource, change) in [("status", report), ("binding", bind)] {
            let mut whole = pod();
            change(&mut whole);
            assert_eq!(update(subresource, change), Some(encode(&whole)), "{subresource}");
        }
    }

    #[test]
    fn an_update_that_concerns_the_undecoded_part_is_not_joined() {
        let changes: [fn(&mut Value); 4] = [
            |pod| pod["metadata"]["labels"]["a"] = "taken".into(),
            |pod| pod["metadata"]["managedFields"][0]["fieldsV1"]["f:status"] = json!({}),
            |pod| pod["metadata"]["managedFields"][1] = pod["metadata"]["managedFields"][0].clone(),
            |pod| pod["status"]["message"] = "x".repeat(OBJECT_BYTES_MAX).into(),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            assert_eq!(update("status", change), None, "change {index}");
        }
    }
}
