//! The objects of its namespace that a pod or a workload needs: ConfigMaps, Secrets, its ServiceAccount and claims.

use std::collections::BTreeSet;

use serde_json::Value;
use xebec_api::meta;
use xebec_journal_core::ObjectRef;

const CONFIG_MAPS: &str = "configmaps";
const SECRETS: &str = "secrets";
const CLAIMS: &str = "persistentvolumeclaims";

#[derive(Debug, Default)]
pub struct References {
    /// Resources of the core group, and names.
    named: BTreeSet<(&'static str, String)>,
    /// A StatefulSet's claims are named as one of these and a pod's ordinal.
    claim_prefixes: Vec<String>,
}

impl References {
    /// Those of a pod's spec, or of a workload's pod template.
    pub fn of(object: &Value) -> Self {
        let own = &object["spec"];
        let specs = [&own["jobTemplate"]["spec"]["template"]["spec"], &own["template"]["spec"]];
        let spec = specs.into_iter().find(|spec| spec.is_object()).unwrap_or(own);

        let mut references = Self::default();
        let account = spec["serviceAccountName"].as_str().unwrap_or("default");
        references.named.insert(("serviceaccounts", account.to_owned()));
        for secret in meta::list_at(spec, &["imagePullSecrets"]) {
            references.add(SECRETS, &secret["name"]);
        }
        for container in meta::list_at(spec, &["initContainers"]).iter().chain(meta::list_at(spec, &["containers"])) {
            references.add_environment(container);
        }
        for volume in meta::list_at(spec, &["volumes"]) {
            references.add_volume(volume);
        }

        for template in meta::list_at(own, &["volumeClaimTemplates"]) {
            references.claim_prefixes.push(format!("{}-{}-", meta::name(template), meta::name(object)));
        }
        references
    }

    fn add(&mut self, resource: &'static str, name: &Value) {
        if let Some(name) = name.as_str() {
            self.named.insert((resource, name.to_owned()));
        }
    }

    fn add_environment(&mut self, container: &Value) {
        for source in meta::list_at(container, &["envFrom"]) {
            self.add(CONFIG_MAPS, &source["configMapRef"]["name"]);
            self.add(SECRETS, &source["secretRef"]["name"]);
        }
        for variable in meta::list_at(container, &["env"]) {
            self.add(CONFIG_MAPS, &variable["valueFrom"]["configMapKeyRef"]["name"]);
            self.add(SECRETS, &variable["valueFrom"]["secretKeyRef"]["name"]);
        }
    }

    fn add_volume(&mut self, volume: &Value) {
        self.add(CONFIG_MAPS, &volume["configMap"]["name"]);
        self.add(SECRETS, &volume["secret"]["secretName"]);
        self.add(SECRETS, &volume["csi"]["nodePublishSecretRef"]["name"]);
        self.add(CLAIMS, &volume["persistentVolumeClaim"]["claimName"]);
        for source in meta::list_at(volume, &["projected", "sources"]) {
            self.add(CONFIG_MAPS, &source["configMap"]["name"]);
            self.add(SECRETS, &source["secret"]["name"]);
        }
    }

    /// Whether an object of the same namespace is among them.
    pub fn contains(&self, object: &ObjectRef) -> bool {
        let mut suffixes = self.claim_prefixes.iter().filter_map(|prefix| object.name.strip_prefix(prefix.as_str()));
        let is_from_template = object.is("", CLAIMS) && suffixes.any(|suffix| suffix.parse::<u32>().is_ok());
        is_from_template || self.named.iter().any(|(resource, name)| object.is("", resource) && object.name == *name)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(resource: &str, name: &str) -> ObjectRef {
        ObjectRef { resource: resource.into(), name: name.into(), ..ObjectRef::default() }
    }

    #[test]
    fn references_are_found_in_a_pod_and_in_each_kind_of_template() {
        let spec = json!({
            "serviceAccountName": "robot",
            "imagePullSecrets": [{"name": "registry"}],
            "initContainers": [{"envFrom": [{"configMapRef": {"name": "settings"}}]}],
            "containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "password"}}}, {"value": "a"}]}],
            "volumes": [
                {"persistentVolumeClaim": {"claimName": "data"}},
                {"projected": {"sources": [{"secret": {"name": "tls"}}]}},
            ],
        });
        let template = json!({"template": {"spec": spec}});

        for own in [&spec, &template, &json!({"jobTemplate": {"spec": template}})] {
            let references = References::of(&json!({"spec": own}));
            let names: Vec<&str> = references.named.iter().map(|(_, name)| name.as_str()).collect();
            assert_eq!(names, ["settings", "data", "password", "registry", "tls", "robot"]);
            assert!(references.contains(&object(SECRETS, "tls")));
            assert!(!references.contains(&object(CONFIG_MAPS, "tls")));
        }
    }

    #[test]
    fn a_stateful_set_has_its_own_claims_only() {
        let spec = json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
        let references = References::of(&json!({"metadata": {"name": "db"}, "spec": spec}));

        let contains = |name: &str| references.contains(&object(CLAIMS, name));
        assert_eq!(["data-db-0", "data-db-12", "data-db-old-0"].map(contains), [true, true, false]);
    }
}
