//! Pod fields that the node does not act on. A pod that sets one is rejected with the field's name.

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

use crate::pod;

/// The kinds of volume that can be mounted.
const VOLUME_SOURCES: &str =
    "configMap csi downwardAPI emptyDir ephemeral hostPath image nfs persistentVolumeClaim projected secret";
/// Paths below `spec`, without list indexes. `=value` limits an entry to one value, and a final `*` stands for any text.
const POD_FIELDS: [&str; 2] = ["resources.claims", "securityContext.windowsOptions.hostProcess=true"];
/// Likewise, below a container of any kind.
const CONTAINER_FIELDS: [&str; 2] = ["lifecycle.stopSignal", "securityContext.windowsOptions.hostProcess=true"];

/// The first unsupported field that a pod sets, such as `spec.volumes.iscsi`. Ephemeral containers are left to [`of_container`].
pub fn of_pod(pod: &Pod) -> Option<String> {
    let spec = serde_json::to_value(pod::spec(pod)).ok()?;
    let mut sources = spec["volumes"].as_array().into_iter().flatten().filter_map(Value::as_object).flatten();
    let source = sources.find(|(key, _)| *key != "name" && !VOLUME_SOURCES.split(' ').any(|known| known == *key));
    let field = source.map(|(key, _)| format!("volumes.{key}")).or_else(|| find(&spec, &POD_FIELDS));
    Some(format!("spec.{}", field?))
}

/// The first unsupported field that a container sets.
pub fn of_container(container: &k8s_openapi::api::core::v1::Container) -> Option<String> {
    find(&serde_json::to_value(container).ok()?, &CONTAINER_FIELDS)
}

fn find(root: &Value, fields: &[&str]) -> Option<String> {
    let matches =
        |pattern: &str, text: &str| pattern.strip_suffix('*').map_or(pattern == text, |start| text.starts_with(start));

    let is_set = |field: &&&str| {
        let (path, wanted) = field.split_once('=').unwrap_or((field, "*"));
        let mut values = vec![root];
        for key in path.split('.') {
            let entries =
                values.into_iter().filter_map(Value::as_object).flatten().filter(|(name, _)| matches(key, name));
            values = entries
                .flat_map(|(_, value)| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice))
                .collect();
        }
        values.iter().any(|value| matches(wanted, value.to_string().trim_matches('"')))
    };

    fields.iter().find(is_set).map(|field| (*field).to_owned())
}
