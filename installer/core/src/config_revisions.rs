//! The part of config.yaml that all masters share, with the files that it names, and its revisions in the store (ADR 140).
//!
//! The ranges, the domain and the virtual IP are not in it: they are the cluster's [settings](crate::settings), which have rules
//! of their own.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    args,
    redaction::{self, REDACTED},
};

/// Revisions that are kept before the current one.
const EARLIER_REVISIONS_MAX: usize = 9;
const SHARED_KEYS: [(&str, &str); 7] = [
    ("cluster", "tlsSANs"),
    ("cluster", "cloudProvider"),
    ("cluster", "loadBalancerAddresses"),
    ("backup", "interval"),
    ("backup", "retain"),
    ("backup", "recipients"),
    ("backup", "s3"),
];
const COMPONENTS: [&str; 5] = ["store", "apiserver", "scheduler", "controllers", "cloudController"];
/// A machine's identity and own certificates, what is set for one start or to debug it, and flags that are among the settings.
const OWN_FLAGS: [&str; 25] = [
    "name",
    "leader-elect-identity",
    "external-hostname",
    "kubeconfig",
    "etcd-servers",
    "cert-file",
    "key-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-client-cert-file",
    "peer-client-key-file",
    "etcd-certfile",
    "etcd-keyfile",
    "tls-cert-file",
    "tls-private-key-file",
    "tls-sni-cert-key",
    "kubelet-client-certificate",
    "kubelet-client-key",
    "proxy-client-cert-file",
    "proxy-client-key-file",
    "force-new-cluster",
    "v",
    "vmodule",
    "service-cluster-ip-range",
    "cluster-cidr",
];

/// It has no `Debug`: it holds keys.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedConfig {
    /// By `SECTION.KEY`; or by `args.COMPONENT.FLAG`, with the list of that flag's entries.
    pub settings: BTreeMap<String, Value>,
    /// Contents in base64, by path.
    pub files: BTreeMap<PathBuf, String>,
}

/// A setting or file in which two configurations differ, without secrets.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    pub setting: String,
    pub from: Option<String>,
    pub to: Option<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Revision {
    /// From 1.
    pub number: u64,
    /// The master that ran it first.
    pub master: String,
    pub time: Timestamp,
    pub config: SharedConfig,
}

/// What the store holds.
#[derive(Clone, Serialize, Deserialize)]
pub struct History {
    pub current: Revision,
    /// The newest first.
    pub earlier: Vec<Revision>,
}

/// Whether an entry of a master's component holds for all masters.
pub fn is_shared(arg: &str) -> bool {
    let (flag, _) = args::split(arg);
    let is_address = flag.contains("listen") || flag.contains("advertise") || flag.ends_with("address");
    !(is_address || OWN_FLAGS.contains(&flag) || flag.ends_with("-dir") || flag.starts_with("initial-"))
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

impl SharedConfig {
    /// `document` is a whole config.yaml, with its defaults. Files that differ only in order or dashes give the same result.
    pub fn new(document: &Value, files: BTreeMap<PathBuf, String>) -> Self {
        let mut settings = BTreeMap::new();
        for (section, key) in SHARED_KEYS {
            let value = match &document[section][key] {
                Value::Null => continue,
                Value::Array(items) if items.is_empty() => continue,
                names if key == "tlsSANs" => texts(names).collect::<BTreeSet<_>>().into_iter().collect(),
                other => other.clone(),
            };
            settings.insert(format!("{section}.{key}"), value);
        }

        let mut flags = BTreeMap::<String, Vec<&str>>::new();
        for component in COMPONENTS {
            for arg in texts(&document["args"][component]).filter(|arg| is_shared(arg)) {
                let setting = format!("args.{component}.{}", args::split(arg).0);
                flags.entry(setting).or_default().push(arg.trim_start_matches('-'));
            }
        }
        settings.extend(flags.into_iter().map(|(setting, entries)| (setting, entries.into())));
        Self { settings, files }
    }

    /// Replaces the shared part of a whole config.yaml, and keeps what is the machine's own.
    pub fn write_into(&self, document: &mut Value) {
        for (section, key) in SHARED_KEYS {
            if let Some(value) = self.settings.get(&format!("{section}.{key}")) {
                document[section][key] = value.clone();
            } else if let Some(keys) = document[section].as_object_mut() {
                keys.remove(key);
            }
        }

        for component in COMPONENTS {
            let prefix = format!("args.{component}.");
            let shared = self.settings.iter().filter(|(setting, _)| setting.starts_with(&prefix));
            let own = texts(&document["args"][component]).filter(|arg| !is_shared(arg));
            let entries: Value = own.chain(shared.flat_map(|(_, entries)| texts(entries))).collect();
            document["args"][component] = entries;
        }
    }

    /// Each setting and file as it may be printed. `describe_file` gets a file's content.
    pub fn shown(&self, describe_file: impl Fn(&str) -> String) -> BTreeMap<String, String> {
        let settings = self.settings.iter().map(|(setting, value)| (setting.clone(), show(setting, value)));
        let files = self.files.iter().map(|(path, content)| (path.display().to_string(), describe_file(content)));
        settings.chain(files).collect()
    }

    /// What `other` has otherwise, also where only a secret differs.
    pub fn changes_to(&self, other: &Self, describe_file: impl Fn(&str) -> String) -> Vec<Change> {
        let from = self.shown(&describe_file);
        let to = other.shown(&describe_file);
        let differs = |name: &&String| {
            let path = PathBuf::from(name);
            self.settings.get(*name) != other.settings.get(*name) || self.files.get(&path) != other.files.get(&path)
        };

        let changed: BTreeSet<_> = from.keys().chain(to.keys()).filter(differs).collect();
        let change =
            |name: &String| Change { setting: name.clone(), from: from.get(name).cloned(), to: to.get(name).cloned() };
        changed.into_iter().map(change).collect()
    }
}

fn show(setting: &str, value: &Value) -> String {
    let text = match value {
        Value::Array(_) if setting.starts_with("args.") => texts(value).map(show_arg).collect::<Vec<_>>().join(" "),
        Value::Array(_) => texts(value).collect::<Vec<_>>().join(" "),
        Value::String(text) => text.clone(),
        Value::Object(bucket) => {
            let mut bucket = bucket.clone();
            bucket.entry("secretAccessKey").and_modify(|secret| *secret = REDACTED.into());
            Value::Object(bucket).to_string()
        }
        other => other.to_string(),
    };
    redaction::redact(&text, &[])
}

fn show_arg(arg: &str) -> &str {
    match args::split(arg).1 {
        "" if !arg.contains('=') => "true",
        switch @ ("true" | "false") => switch,
        _ if redaction::secret_of_arg(arg).is_some() => REDACTED,
        value => value,
    }
}

impl History {
    /// The history with one more revision.
    pub fn after(before: Option<Self>, config: SharedConfig, master: String, time: Timestamp) -> Self {
        let earlier: Vec<_> = before.iter().flat_map(Self::revisions).take(EARLIER_REVISIONS_MAX).cloned().collect();
        let number = earlier.first().map_or(1, |last| last.number + 1);
        Self { current: Revision { number, master, time, config }, earlier }
    }

    /// The newest first.
    pub fn revisions(&self) -> impl Iterator<Item = &Revision> {
        [&self.current].into_iter().chain(&self.earlier)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn shared(document: &Value) -> SharedConfig {
        SharedConfig::new(document, BTreeMap::new())
    }

    #[test]
    fn order_dashes_and_a_machines_own_settings_make_no_difference() {
        let one = json!({"dataDir": "/a", "cluster": {"tlsSANs": ["x", "y"]},
            "args": {"apiserver": ["a=1", "b=2", "advertise-address=192.0.2.1"], "node": ["max-pods=9"]}});
        let other = json!({"cluster": {"tlsSANs": ["y", "x"]}, "args": {"apiserver": ["--b=2", "a=1", "v=4"]}});
        assert_eq!(shared(&one).settings, shared(&other).settings);
    }

    #[test]
    fn a_machine_takes_the_shared_part_and_keeps_its_own() {
        let cluster = shared(&json!({"backup": {"retain": 3}, "args": {"apiserver": ["new=2", "new=1"]}}));
        let mut own = json!({"cluster": {"tlsSANs": ["old"]}, "backup": {"directory": "/b"},
            "args": {"apiserver": ["old=1", "tls-cert-file=/own.crt"]}});

        cluster.write_into(&mut own);

        assert_eq!(own["args"]["apiserver"], json!(["tls-cert-file=/own.crt", "new=2", "new=1"]));
        assert_eq!(own["backup"], json!({"directory": "/b", "retain": 3}));
        assert_eq!(shared(&own).settings, cluster.settings);
    }

    #[test]
    fn a_changed_secret_is_named_but_not_shown() {
        let with = |secret: &str| {
            let document = json!({"backup": {"s3": {"secretAccessKey": secret}}, "args": {"store": [format!("auth-token={secret}")]}});
            SharedConfig::new(&document, [("/key".into(), secret.to_owned())].into())
        };

        let changes = with("hidden-1").changes_to(&with("hidden-2"), |_| "a file".into());

        let names: Vec<_> = changes.iter().map(|change| &change.setting).collect();
        assert_eq!(names, ["/key", "args.store.auth-token", "backup.s3"]);
        assert!(!format!("{changes:?}").contains("hidden"));
    }

    #[test]
    fn the_ten_newest_revisions_are_kept() {
        let add = |before, _| Some(History::after(before, SharedConfig::default(), "m1".into(), Timestamp::UNIX_EPOCH));
        let history = (0..12).fold(None, add).unwrap();
        assert!(history.revisions().map(|revision| revision.number).eq((3..=12).rev()));
    }
}
