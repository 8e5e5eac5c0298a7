//! `--admission-control-config-file`: upstream's `AdmissionConfiguration`.

use crate::Error;
use crate::config_file::ConfigFile;
use serde::Deserialize;
use serde_json::Value;
use std::path::{Path, PathBuf};
use xebec_apiserver_core::admission::PodSecurity;
use xebec_apiserver_core::config_file::{ConfigError, decode_document};

const API_VERSIONS: [&str; 2] = ["apiserver.config.k8s.io/v1", "apiserver.k8s.io/v1alpha1"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    plugins: Vec<Plugin>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Plugin {
    name: String,
    path: Option<PathBuf>,
    configuration: Option<Value>,
}

/// Where PodSecurity's configuration is.
enum Source {
    Inline(PodSecurity),
    File(PathBuf),
}

/// Reads the configuration of PodSecurity, the one plugin that has any here. An entry for another is an error, not
/// ignored.
pub fn read_pod_security(path: &Path) -> Result<PodSecurity, Error> {
    match ConfigFile::read(path)?.parse_with_repeated_keys(source)? {
        Source::Inline(plugin) => Ok(plugin),
        Source::File(relative) => ConfigFile::read(&path.with_file_name("").join(relative))?
            .parse_with_repeated_keys(|document| PodSecurity::from_document(&document)),
    }
}

fn source(document: Value) -> Result<Source, ConfigError> {
    let mut file: File = decode_document(document, "AdmissionConfiguration", &API_VERSIONS)?;
    let is_unsupported = |(index, plugin): (usize, &Plugin)| index > 0 || plugin.name != "PodSecurity";
    if let Some(index) = file.plugins.iter().enumerate().position(is_unsupported) {
        return Err(ConfigError::at(
            format!("plugins[{index}]"),
            "expected one entry, for PodSecurity; no other plugin can be configured",
        ));
    }

    match file.plugins.pop() {
        Some(Plugin { configuration: Some(inline), .. }) => PodSecurity::from_document(&inline)
            .map(Source::Inline)
            .map_err(|error| error.below("plugins[0].configuration")),
        Some(Plugin { path: Some(path), .. }) => Ok(Source::File(path)),
        _ => Ok(Source::Inline(PodSecurity::default())),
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
        assert!(read("PodSecurity", "{enforce: basline, enforce: baseline}").unwrap().contains("Baseline"));
        assert!(
            read("PodSecurity", "{enforce: basline}").unwrap_err().contains("line 3: defaults.enforce: must be one of")
        );
        assert!(read("PodSecurity", "{enfroce: baseline}").unwrap_err().contains("unknown field"));
        assert!(read("EventRateLimit", "{}").unwrap_err().contains("no other plugin"));
    }
}
