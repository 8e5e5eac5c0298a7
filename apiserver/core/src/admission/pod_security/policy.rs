//! The level and version of each mode, from a namespace's labels and the cluster's defaults.

use std::fmt;

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::{Release, meta};

const LABEL_PREFIX: &str = "pod-security.kubernetes.io/";

/// A Pod Security Standard, from the most permissive on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    #[default]
    Privileged,
    Baseline,
    Restricted,
}

const LEVELS: [(&str, Level); 3] =
    [("privileged", Level::Privileged), ("baseline", Level::Baseline), ("restricted", Level::Restricted)];

/// A level as a Kubernetes release defined it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Standard {
    pub level: Level,
    /// The minor version of the release; `None` for `latest`.
    pub minor: Option<u32>,
}

impl Standard {
    pub fn since(self, minor: u32) -> bool {
        self.minor.is_none_or(|own| own >= minor)
    }

    /// What it means in a cluster, which knows no later standard than that of its own release.
    pub fn in_release(self, release: Release) -> Self {
        let newest = release.minor();
        Self { minor: Some(self.minor.map_or(newest, |minor| minor.min(newest))), ..self }
    }

    pub fn is_privileged(self) -> bool {
        self.level == Level::Privileged
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = LEVELS[self.level as usize].0;
        match self.minor {
            Some(minor) => write!(f, "{level}:v1.{minor}"),
            None => write!(f, "{level}:latest"),
        }
    }
}

/// The standard of each mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Policy {
    pub enforce: Standard,
    pub audit: Standard,
    pub warn: Standard,
}

impl Policy {
    pub fn modes(self) -> [(&'static str, Standard); 3] {
        [("enforce", self.enforce), ("audit", self.audit), ("warn", self.warn)]
    }

    /// This policy with the settings that `setting` finds under names such as `warn` and `warn-version`, and the names
    /// of the invalid ones with the reason. An invalid level enforces the most and reports the least.
    pub fn overridden<'a>(mut self, setting: impl Fn(&str) -> Option<&'a str>) -> (Self, Vec<(String, &'static str)>) {
        let mut errors = Vec::new();
        for (mode, standard, fallback) in [
            ("enforce", &mut self.enforce, Level::Restricted),
            ("audit", &mut self.audit, Level::Privileged),
            ("warn", &mut self.warn, Level::Privileged),
        ] {
            if let Some(text) = setting(mode) {
                let level = LEVELS.into_iter().find(|(name, _)| *name == text).map(|(_, level)| level);
                if level.is_none() {
                    errors.push((mode.to_owned(), "must be one of privileged, baseline, restricted"));
                }
                standard.level = level.unwrap_or(fallback);
            }

            let key = format!("{mode}-version");
            if let Some(text) = setting(&key) {
                let minor = text.strip_prefix("v1.").and_then(|digits| digits.parse::<u32>().ok());
                standard.minor = minor.filter(|minor| text == format!("v1.{minor}"));
                if standard.minor.is_none() && text != "latest" {
                    errors.push((key, "must be \"latest\" or \"v1.x\""));
                }
            }
        }

        (self, errors)
    }

    /// The policy of a namespace with these defaults, and what is wrong with its labels.
    pub fn of_namespace(self, namespace: &Value) -> (Self, Vec<Error>) {
        let (mut policy, errors) = self.overridden(|name| label(namespace, name));

        // Workloads are not rejected, only their pods: a warning tells their writer what will be.
        let enforces = label(namespace, "enforce").is_some() && !errors.iter().any(|(name, _)| name == "enforce");
        if enforces && label(namespace, "warn").is_none() && policy.enforce.level > policy.warn.level {
            policy.warn.level = policy.enforce.level;
            if label(namespace, "warn-version").is_none() {
                policy.warn.minor = policy.enforce.minor;
            }
        }

        let error = |(name, why): (String, &str)| {
            let path = Path::new("metadata.labels").key(&format!("{LABEL_PREFIX}{name}"));
            Error::invalid(&path, label(namespace, &name).unwrap_or(""), why)
        };
        (policy, errors.into_iter().map(error).collect())
    }
}

pub(super) fn label<'a>(namespace: &'a Value, name: &str) -> Option<&'a str> {
    meta::label(namespace, &format!("{LABEL_PREFIX}{name}"))
}
