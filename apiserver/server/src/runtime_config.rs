//! `--runtime-config`: which built-in resources are served.

use std::str::FromStr;
use xebec_api::Release;
use xebec_api::resource::Resource;
use xebec_api::resource::releases::resources_of;

/// The keys that stand for many versions. `api/legacy` has stood for none since Kubernetes 1.0.
const WILDCARDS: [&str; 5] = ["api/all", "api/ga", "api/beta", "api/alpha", "api/legacy"];

/// One `key=true` or `key=false`.
#[derive(Clone, Debug)]
pub struct Setting {
    key: String,
    is_enabled: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    #[error(
        "expected GROUP/VERSION[/RESOURCE] of a built-in group, or api/all, api/ga, api/beta or api/alpha; then =true or =false"
    )]
    Syntax,
    #[error("Xebec does not serve {0}")]
    NotServed(String),
}

impl FromStr for Setting {
    type Err = SettingError;

    fn from_str(text: &str) -> Result<Self, SettingError> {
        let (key, value) = text.trim().split_once('=').unwrap_or((text.trim(), "true"));
        let is_enabled = value.to_ascii_lowercase().parse().map_err(|_| SettingError::Syntax)?;
        let key = if matches!(key, "v1" | "api/v1") { "/v1" } else { key }.to_owned();

        let is_known = key.is_empty()
            || WILDCARDS.contains(&&*key)
            || resources_of(Release::NEWEST).any(|one| keys(one).contains(&key));
        let has_group = resources_of(Release::NEWEST).any(|one| key.starts_with(&format!("{}/v", one.group)));
        let names_resource_of_known_version =
            resources_of(Release::OLDEST).any(|one| key.starts_with(&format!("{}/{}/", one.group, one.version)));
        match (is_known, is_enabled) {
            (false, _) if !has_group => Err(SettingError::Syntax),
            (false, true) => Err(SettingError::NotServed(key)),
            // Probably misspelt, and the resource that was meant would stay on.
            (false, false) if names_resource_of_known_version => Err(SettingError::NotServed(key)),
            _ => Ok(Self { key, is_enabled }),
        }
    }
}

impl serde::Serialize for Setting {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format!("{}={}", self.key, self.is_enabled))
    }
}

/// `alpha`, `beta` or `ga`.
pub(crate) fn maturity(resource: &Resource) -> &'static str {
    ["alpha", "beta"].into_iter().find(|stage| resource.version.contains(stage)).unwrap_or("ga")
}

/// The keys that cover a resource, the most specific first.
fn keys(resource: &Resource) -> [String; 4] {
    let version = format!("{}/{}", resource.group, resource.version);
    [format!("{version}/{}", resource.plural), version, format!("api/{}", maturity(resource)), "api/all".to_owned()]
}

/// The resources that the settings turn off.
pub(crate) fn disabled(settings: &[Setting]) -> Vec<&'static Resource> {
    let last_setting = |key: String| settings.iter().rfind(|setting| setting.key == key);
    let is_off =
        |resource| keys(resource).into_iter().find_map(last_setting).is_some_and(|setting| !setting.is_enabled);
    resources_of(Release::NEWEST).filter(|resource| is_off(resource)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turned_off(flag: &str) -> Result<Vec<&'static str>, SettingError> {
        let settings: Vec<Setting> = flag.split(',').map(str::parse).collect::<Result<_, _>>()?;
        Ok(disabled(&settings).iter().map(|resource| resource.plural).collect())
    }

    #[test]
    fn the_most_specific_setting_counts() {
        assert_eq!(turned_off("batch/v1/jobs,batch/v1=false,api/all=true"), Ok(vec!["cronjobs"]));
        assert_eq!(turned_off("api/all=false,api/ga=true"), turned_off("api/alpha=false,api/beta=false"));
        assert_eq!(turned_off("batch/v1beta1=false,api/legacy=false"), Ok(vec![]));
    }

    #[test]
    fn what_cannot_be_honoured_is_rejected() {
        for flag in ["batch/v1beta1=true", "bacth/v1=false", "batch/v1/job=false", "batch=false", "batch/v1=no"] {
            assert!(turned_off(flag).is_err(), "{flag}");
        }
    }
}
