//! `CredentialProviderConfig` files.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::Deserialize;
use xebec_node_core::token_attributes::TokenAttributes;

use crate::go_duration::GoDuration;

/// The versions of the file and of the plugins' protocol. They have the same fields, but only `v1` has tokens.
const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];
/// The files of a directory that are read.
const EXTENSIONS: [&str; 3] = ["json", "yaml", "yml"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ConfigFile {
    api_version: String,
    kind: String,
    providers: Vec<ProviderConfig>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct ProviderConfig {
    pub(super) name: String,
    pub(super) api_version: String,
    pub(super) match_images: Vec<String>,
    pub(super) default_cache_duration: String,
    #[serde(default)]
    pub(super) args: Vec<String>,
    #[serde(default)]
    pub(super) env: Vec<Variable>,
    pub(super) token_attributes: Option<TokenAttributes>,
}

#[derive(Deserialize)]
pub(super) struct Variable {
    pub(super) name: String,
    pub(super) value: String,
}

/// The providers of a file, or of a directory's files in the order of their names.
pub(super) fn read(path: &Path, bin_dir: &Path) -> Result<Vec<ProviderConfig>, String> {
    let files = files_at(path).map_err(|error| format!("{}: {error}", path.display()))?;
    if files.is_empty() {
        return Err(format!("{} has no .json, .yaml or .yml file", path.display()));
    }

    let mut providers = Vec::new();
    for file in files {
        providers.extend(read_file(&file, bin_dir).map_err(|error| format!("{}: {error}", file.display()))?);
    }
    Ok(providers)
}

fn files_at(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }

    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        let extension = file.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
        if EXTENSIONS.contains(&extension) && !file.is_dir() {
            files.push(file);
        }
    }
    files.sort();
    Ok(files)
}

fn read_file(file: &Path, bin_dir: &Path) -> Result<Vec<ProviderConfig>, String> {
    let bytes = fs::read(file).map_err(|error| error.to_string())?;
    let document = xebec_yaml::read(&bytes).map_err(|error| error.to_string())?;
    let config: ConfigFile = serde_json::from_value(document.value).map_err(|error| error.to_string())?;
    if config.kind != "CredentialProviderConfig" || version_in("kubelet.config.k8s.io/", &config.api_version).is_none()
    {
        return Err("the file is not a kubelet.config.k8s.io/v1 CredentialProviderConfig".into());
    }

    for provider in &config.providers {
        provider.validate(bin_dir).map_err(|error| format!("provider {:?}: {error}", provider.name))?;
    }
    Ok(config.providers)
}

fn version_in<'a>(group: &str, api_version: &'a str) -> Option<&'a str> {
    api_version.strip_prefix(group).filter(|version| VERSIONS.contains(version))
}

impl ProviderConfig {
    fn validate(&self, bin_dir: &Path) -> Result<(), String> {
        const GROUP: &str = "credentialprovider.kubelet.k8s.io/";

        self.default_cache_duration.parse::<GoDuration>()?;
        let version = version_in(GROUP, &self.api_version).ok_or_else(|| format!("apiVersion must be {GROUP}v1"))?;
        if self.name.contains('/') || !bin_dir.join(&self.name).is_file() {
            return Err(format!("no such program in {}", bin_dir.display()));
        }

        let Some(attributes) = &self.token_attributes else { return Ok(()) };
        if version != "v1" {
            return Err(format!("tokenAttributes needs the apiVersion {GROUP}v1"));
        }
        attributes.validate().map_err(|error| format!("tokenAttributes: {error}"))
    }
}
