//! Objects that another API server has stored in an earlier version, as a kubeadm cluster leaves them. They are converted when
//! they are read, by the version in their envelope, and stored in the current version by their next write.

use serde_json::{Map, Value};
use xebec_api::{GroupVersionKind, codec, meta};

use super::Conversion;

/// What `resource.k8s.io/v1beta1` has in a request itself, and later versions below `exactly`.
const EXACT_FIELDS: [&str; 7] =
    ["deviceClassName", "selectors", "allocationMode", "count", "adminAccess", "tolerations", "capacity"];

/// A stored value in the storage version; `None` if it is in that already, or is JSON.
///
/// # Errors
/// It is not an object of the version that it names.
pub fn to_storage_version(stored: &[u8], storage: &GroupVersionKind) -> Result<Option<Vec<u8>>, codec::Error> {
    let Ok(envelope) = codec::decode_envelope(stored) else { return Ok(None) };
    let (group, version) = envelope.api_version.split_once('/').unwrap_or(("", envelope.api_version));
    if (group, version) == (storage.group.as_str(), storage.version.as_str()) {
        return Ok(None);
    }

    let mut object = envelope.decode()?;
    if (group, version) == ("resource.k8s.io", "v1beta1") {
        reshape_devices(&mut object);
    }
    Conversion::of((group, version, envelope.kind), (&storage.group, &storage.version)).store(&mut object);

    meta::set_gvk(&mut object, storage);
    codec::encode_envelope(storage, &object).map(Some)
}

/// Of a ResourceSlice, a ResourceClaim or its template.
fn reshape_devices(object: &mut Value) {
    for device in maps_at(object, "/spec/devices") {
        if let Some(Value::Object(basic)) = device.remove("basic") {
            device.extend(basic);
        }
    }

    for path in ["/spec/devices/requests", "/spec/spec/devices/requests"] {
        for request in maps_at(object, path).filter(|request| !request.contains_key("firstAvailable")) {
            let exactly: Map<_, _> = EXACT_FIELDS.iter().filter_map(|field| request.remove_entry(*field)).collect();
            request.insert("exactly".to_owned(), exactly.into());
        }
    }
}

fn maps_at<'a>(object: &'a mut Value, pointer: &str) -> impl Iterator<Item = &'a mut Map<String, Value>> + use<'a> {
    object.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn converted(version: &str, kind: &str, spec: &Value) -> Option<Value> {
        let gvk = |version| GroupVersionKind::new("resource.k8s.io", version, kind);
        let stored = codec::encode_envelope(&gvk(version), &json!({"metadata": {"name": "a"}, "spec": spec})).unwrap();

        let object = codec::decode_any(&to_storage_version(&stored, &gvk("v1")).unwrap()?).unwrap();
        assert_eq!(object["apiVersion"], "resource.k8s.io/v1");
        Some(object["spec"].clone())
    }

    #[test]
    fn a_request_of_the_first_beta_gets_exactly() {
        let spec = json!({"devices": {"requests": [{"name": "r", "deviceClassName": "gpu", "count": 2}]}});
        let expected = json!({"name": "r", "exactly": {"deviceClassName": "gpu", "count": 2}});

        assert_eq!(converted("v1beta1", "ResourceClaim", &spec).unwrap()["devices"]["requests"][0], expected);
        let template = converted("v1beta1", "ResourceClaimTemplate", &json!({"spec": spec})).unwrap();
        assert_eq!(template["spec"]["devices"]["requests"][0], expected);
    }

    #[test]
    fn a_device_keeps_its_attributes_from_either_beta() {
        let attributes = json!({"model": {"string": "large"}});
        for (version, device) in [
            ("v1beta1", json!({"name": "d", "basic": {"attributes": attributes}})),
            ("v1beta2", json!({"name": "d", "attributes": attributes})),
        ] {
            let spec = converted(version, "ResourceSlice", &json!({"devices": [device]})).unwrap();
            assert_eq!(spec["devices"][0]["attributes"], attributes, "{version}");
        }
        assert_eq!(converted("v1", "ResourceSlice", &json!({})), None);
    }
}
