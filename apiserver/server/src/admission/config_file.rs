//! `--admission-control-config-file`: upstream's `AdmissionConfiguration`.

use serde_json::Value;
use std::path::{Path, PathBuf};
use xebec_api::meta;
use xebec_apiserver_core::admission::PodSecurity;

/// Why an AdmissionConfiguration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("failed to read {}: {reason}", path.display())]
    Read { path: PathBuf, reason: String },
    #[error("expected an AdmissionConfiguration of apiserver.config.k8s.io/v1")]
    WrongKind,
    #[error("unknown field {0:?}")]
    UnknownField(String),
    #[error("plugins: expected a list with one entry, for PodSecurity; no other plugin can be configured")]
    UnsupportedPlugins,
    #[error("PodSecurity: {0}")]
    PodSecurity(String),
}

/// Reads the configuration of PodSecurity, the one plugin that has any here. An entry for another is an error, not
/// ignored.
pub fn read_pod_security(path: &Path) -> Result<PodSecurity, ConfigError> {
    let file = read_yaml(path)?;
    let version = meta::api_version(&file);
    if meta::kind(&file) != "AdmissionConfiguration"
        || !matches!(version, "apiserver.config.k8s.io/v1" | "apiserver.k8s.io/v1alpha1")
    {
        return Err(ConfigError::WrongKind);
    }
    known_fields(&file, &["apiVersion", "kind", "plugins"])?;

    let plugin = match meta::list_at(&file, &["plugins"]) {
        [] if !file["plugins"].is_object() => return Ok(PodSecurity::default()),
        [plugin] if plugin["name"] == "PodSecurity" => plugin,
        _ => return Err(ConfigError::UnsupportedPlugins),
    };
    known_fields(plugin, &["name", "path", "configuration"])?;

    let configuration = match (meta::get(plugin, &["configuration"]), plugin["path"].as_str()) {
        (Some(inline), _) => inline.clone(),
        (None, Some(relative)) => read_yaml(&path.with_file_name("").join(relative))?,
        (None, None) => return Ok(PodSecurity::default()),
    };
    PodSecurity::from_configuration(&configuration).map_err(ConfigError::PodSecurity)
}

fn read_yaml(path: &Path) -> Result<Value, ConfigError> {
    let failed = |error: &dyn std::fmt::Display| ConfigError::Read { path: path.to_owned(), reason: error.to_string() };
    let bytes = std::fs::read(path).map_err(|error| failed(&error))?;
    xebec_yaml::read(&bytes).map(|document| document.value).map_err(|error| failed(&error))
}

fn known_fields(value: &Value, known: &[&str]) -> Result<(), ConfigError> {
    let unknown = value.as_object().into_iter().flat_map(|map| map.keys()).find(|key| !known.contains(&key.as_str()));
    match unknown {
        Some(key) => Err(ConfigError::UnknownField(key.clone())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plugin_may_name_a_file_beside_the_configuration_and_mistakes_are_errors() {
        let directory = tempfile::tempdir().unwrap();
        let read = |plugin: &str, defaults: &str| {
            let main = directory.path().join("admission.yaml");
            let own = directory.path().join("own.yaml");
            let head = "apiVersion: pod-security.admission.config.k8s.io/v1\nkind: PodSecurityConfiguration";
            std::fs::write(own, format!("{head}\ndefaults: {defaults}")).unwrap();
            let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration";
            std::fs::write(&main, format!("{head}\nplugins: [{{name: {plugin}, path: own.yaml}}]")).unwrap();
            read_pod_security(&main).map(|plugin| format!("{plugin:?}")).map_err(|error| error.to_string())
        };
        assert!(read("PodSecurity", "{enforce: baseline}").unwrap().contains("Baseline"));
        assert!(read("PodSecurity", "{enforce: basline}").unwrap_err().contains("defaults.enforce: must be one of"));
        assert!(read("PodSecurity", "{enfroce: baseline}").unwrap_err().contains("unknown field"));
        assert!(read("EventRateLimit", "{}").unwrap_err().contains("no other plugin"));
    }
}
