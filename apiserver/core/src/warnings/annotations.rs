//! Warnings about a pod's annotations that fields have replaced.

use serde_json::{Value, json};
use xebec_api::field::Path;
use xebec_api::meta;

use super::Warnings;

const CONTAINER_SECCOMP: &str = "container.seccomp.security.alpha.kubernetes.io";
const CONTAINER_APPARMOR: &str = "container.apparmor.security.beta.kubernetes.io";

pub(super) fn check(template: &Value, path: &Path, warnings: &mut Warnings) {
    let spec = &template["spec"];
    let mut warn = |key: &str, state: &str, field: &str| {
        if meta::annotation(template, key).is_some() {
            let path = path.child("metadata.annotations").key(key);
            warnings.at(&path, format_args!("{state}; use the \"{field}\" field instead"));
        }
    };

    warn("scheduler.alpha.kubernetes.io/critical-pod", "non-functional in v1.16+", "priorityClassName");
    warn("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+", "sysctls");
    warn("security.alpha.kubernetes.io/unsafe-sysctls", "non-functional in v1.11+", "sysctls");
    if spec["securityContext"]["seccompProfile"].is_null() {
        warn("seccomp.security.alpha.kubernetes.io/pod", "non-functional in v1.27+", "seccompProfile");
    }

    for container in ["initContainers", "containers"].iter().flat_map(|list| meta::list_at(spec, &[list])) {
        let name = meta::str_at(container, &["name"]);
        if container["securityContext"]["seccompProfile"].is_null() {
            warn(&format!("{CONTAINER_SECCOMP}/{name}"), "non-functional in v1.27+", "seccompProfile");
        }

        let key = format!("{CONTAINER_APPARMOR}/{name}");
        if let Some(annotation) = meta::annotation(template, &key)
            && container["securityContext"]["appArmorProfile"].is_null()
            && spec["securityContext"]["appArmorProfile"] != apparmor_field(annotation)
        {
            warn(&key, "deprecated since v1.30", "appArmorProfile");
        }
    }
}

fn apparmor_field(annotation: &str) -> Value {
    match annotation.strip_prefix("localhost/") {
        Some(profile) => json!({"type": "Localhost", "localhostProfile": profile}),
        None if annotation == "unconfined" => json!({"type": "Unconfined"}),
        None => json!({"type": "RuntimeDefault"}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_apparmor_annotation_is_deprecated_unless_a_field_says_the_same() {
        let key = format!("{CONTAINER_APPARMOR}/c");
        let warnings = |profile: Value| {
            let spec = json!({"containers": [{"name": "c"}], "securityContext": {"appArmorProfile": profile}});
            let template = json!({"metadata": {"annotations": {&key: "unconfined"}}, "spec": spec});
            crate::warnings::of_object(&json!({"kind": "PodTemplate", "template": template}), None)
        };

        let advice = "deprecated since v1.30; use the \"appArmorProfile\" field instead";
        assert_eq!(warnings(Value::Null), [format!("template.metadata.annotations[{key}]: {advice}")]);
        assert_eq!(warnings(json!({"type": "Unconfined"})), [""; 0]);
    }
}
