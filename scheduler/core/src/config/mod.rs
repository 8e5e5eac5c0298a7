//! `KubeSchedulerConfiguration`. Every field is either honoured or rejected.

mod args;
mod plugins;
#[cfg(test)]
mod tests;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;

use crate::pod::DEFAULT_SCHEDULER;
use crate::profile::Profile;
use crate::queue::{BACKOFF_MAX, BACKOFF_MIN};

const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";
const KIND: &str = "KubeSchedulerConfiguration";

/// Fields that cannot be changed here, with upstream's defaults. Generated files spell those out, and get what they ask for: the
/// default behaviour.
const FIXED_FIELDS: [(&str, &str); 6] = [
    ("/parallelism", "16"),
    ("/leaderElection/leaseDuration", "15s"),
    ("/leaderElection/renewDeadline", "10s"),
    ("/leaderElection/retryPeriod", "2s"),
    ("/leaderElection/resourceLock", "leases"),
    ("/leaderElection/resourceNamespace", "kube-system"),
];

/// Why a configuration is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct ConfigError {
    field: String,
    problem: String,
}

fn require(holds: bool, field: &str, problem: &str) -> Result<(), ConfigError> {
    if holds { Ok(()) } else { Err(invalid(field, problem)) }
}

fn invalid(field: &str, problem: impl ToString) -> ConfigError {
    ConfigError { field: field.to_owned(), problem: problem.to_string() }
}

fn decode<T: DeserializeOwned>(value: &Value, field: &str) -> Result<T, ConfigError> {
    xebec_yaml::decode(value, field).map_err(|error| {
        let field = if error.path.is_empty() { KIND } else { &error.path };
        invalid(field, format!("invalid or unsupported: {}", error.problem))
    })
}

fn drop_fixed_fields(file: &mut Value) -> Result<(), ConfigError> {
    for (pointer, default) in FIXED_FIELDS {
        let (section, key) = pointer.rsplit_once('/').expect("a pointer begins with a slash");
        let Some(given) = file.pointer_mut(section).and_then(|section| section.as_object_mut()?.remove(key)) else {
            continue;
        };

        let given = given.as_str().map_or_else(|| given.to_string(), str::to_owned);
        let field = pointer[1..].replace('/', ".");
        require(given == default, &field, &format!("only the default, {default}, is supported"))?;
    }
    Ok(())
}

/// A validated configuration.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Config {
    /// At least one profile; their names differ.
    pub profiles: Vec<Profile>,
    /// `podInitialBackoffSeconds` and `podMaxBackoffSeconds`.
    pub backoff: (Duration, Duration),
    /// `leaderElection.leaderElect`.
    pub leader_elect: Option<bool>,
    /// `leaderElection.resourceName`.
    pub leader_election_name: Option<String>,
    /// `clientConnection.kubeconfig`.
    pub kubeconfig: Option<String>,
    /// `clientConnection.qps`.
    #[doc(hidden)]
    pub qps: Option<f64>,
    /// `clientConnection.burst`.
    #[doc(hidden)]
    pub burst: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    #[serde(default)]
    profiles: Vec<Value>,
    #[serde(default)]
    extenders: Vec<Value>,
    #[serde(default)]
    leader_election: LeaderElection,
    #[serde(default)]
    client_connection: ClientConnection,
    percentage_of_nodes_to_score: Option<usize>,
    pod_initial_backoff_seconds: Option<u32>,
    pod_max_backoff_seconds: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LeaderElection {
    leader_elect: Option<bool>,
    resource_name: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClientConnection {
    kubeconfig: Option<String>,
    qps: Option<f64>,
    burst: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct ProfileEntry {
    scheduler_name: Option<String>,
    percentage_of_nodes_to_score: Option<usize>,
    plugins: plugins::Plugins,
    plugin_config: Vec<args::PluginConfig>,
}

impl Config {
    /// The configuration without a file: one default profile of this name.
    pub fn with_default_profile(name: &str) -> Self {
        Self {
            profiles: vec![Profile::named(name)],
            backoff: (BACKOFF_MIN, BACKOFF_MAX),
            leader_elect: None,
            leader_election_name: None,
            kubeconfig: None,
            qps: None,
            burst: None,
        }
    }

    /// Validates the content of a configuration file.
    ///
    /// # Errors
    /// Returns an error that names the first field that is invalid, unknown or not supported.
    pub fn from_value(value: &Value) -> Result<Self, ConfigError> {
        let mut value = value.clone();
        xebec_yaml::drop_null_fields(&mut value);
        drop_fixed_fields(&mut value)?;

        let mut file: File = decode(&value, "")?;
        require(file.api_version == API_VERSION, "apiVersion", &format!("must be {API_VERSION}"))?;
        require(file.kind == KIND, "kind", &format!("must be {KIND}"))?;
        require(file.extenders.is_empty(), "extenders", "scheduler extenders are not supported")?;

        let seconds =
            |given: Option<u32>, default| given.map_or(default, |seconds| Duration::from_secs(seconds.into()));
        let backoff = (
            seconds(file.pod_initial_backoff_seconds, BACKOFF_MIN),
            seconds(file.pod_max_backoff_seconds, BACKOFF_MAX),
        );
        require(!backoff.0.is_zero(), "podInitialBackoffSeconds", "must be greater than 0")?;
        require(backoff.0 <= backoff.1, "podMaxBackoffSeconds", "must be at least podInitialBackoffSeconds")?;

        if file.profiles.is_empty() {
            file.profiles.push(Value::Object(serde_json::Map::new()));
        }
        let mut profiles: Vec<Profile> = Vec::new();
        for (index, entry) in file.profiles.iter().enumerate() {
            let field = format!("profiles[{index}]");
            let profile = profile(decode(entry, &field)?, &file, &field)?;
            let is_unique = profiles.iter().all(|other| other.name != profile.name);
            require(is_unique, &format!("{field}.schedulerName"), "another profile has this name")?;
            profiles.push(profile);
        }

        Ok(Self {
            profiles,
            backoff,
            leader_elect: file.leader_election.leader_elect,
            leader_election_name: file.leader_election.resource_name.filter(|name| !name.is_empty()),
            kubeconfig: file.client_connection.kubeconfig.filter(|path| !path.is_empty()),
            qps: file.client_connection.qps,
            burst: file.client_connection.burst,
        })
    }
}

fn profile(entry: ProfileEntry, file: &File, field: &str) -> Result<Profile, ConfigError> {
    let name = entry.scheduler_name.as_deref().or((file.profiles.len() == 1).then_some(DEFAULT_SCHEDULER));
    let name = name
        .filter(|name| !name.is_empty())
        .ok_or_else(|| invalid(&format!("{field}.schedulerName"), "is required"))?;

    let mut profile = Profile::named(name);
    profile.percentage_of_nodes = entry.percentage_of_nodes_to_score.or(file.percentage_of_nodes_to_score).unwrap_or(0);
    require(profile.percentage_of_nodes <= 100, "percentageOfNodesToScore", "must be between 0 and 100")?;

    entry.plugins.apply(&mut profile, &format!("{field}.plugins"))?;
    args::apply(&entry.plugin_config, &mut profile, &format!("{field}.pluginConfig"))?;
    Ok(profile)
}
