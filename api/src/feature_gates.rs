//! `--feature-gates`. No feature of Xebec can be switched, so a setting is accepted if it describes what Xebec does.

use crate::version::{GATES, RELEASE};

/// Why a setting is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The setting has no boolean value.
    #[error("{0:?} is not of the form Name=true or Name=false")]
    Syntax(String),
    /// The table has no such gate.
    #[error("unrecognized feature gate in Kubernetes {RELEASE}: {0}")]
    Unknown(String),
    /// The feature cannot be turned off.
    #[error("the feature {0} is always on in Xebec; remove {0}=false")]
    AlwaysOn(String),
    /// The feature cannot be turned on.
    #[error("Xebec does not implement the feature {0}; remove {0}=true")]
    NotImplemented(String),
}

/// Each gate's name and state.
fn gates() -> impl Iterator<Item = (&'static str, &'static str)> {
    GATES.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '))
}

/// Checks that Xebec behaves as Kubernetes does with this value of the gate.
pub fn check(name: &str, is_enabled: bool) -> Result<(), Error> {
    let state = gates().find(|(gate, _)| *gate == name).map(|(_, state)| state);
    match (state, is_enabled) {
        (None, _) => Err(Error::Unknown(name.to_owned())),
        (Some("on"), false) => Err(Error::AlwaysOn(name.to_owned())),
        (Some("off" | "missing"), true) => Err(Error::NotImplemented(name.to_owned())),
        (Some(_), _) => Ok(()),
    }
}

/// Checks a flag's value: `Name=true,kube:Other=false`.
pub fn check_flag(settings: &str) -> Result<(), Error> {
    for setting in settings.split(',').map(str::trim).filter(|setting| !setting.is_empty()) {
        let syntax = || Error::Syntax(setting.to_owned());
        let (name, value) = setting.split_once('=').ok_or_else(syntax)?;
        let is_enabled = match value.trim().to_ascii_lowercase().as_str() {
            "true" | "t" | "1" => true,
            "false" | "f" | "0" => false,
            _ => return Err(syntax()),
        };
        check(name.strip_prefix("kube:").unwrap_or(name).trim(), is_enabled)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_each_gate_once_with_a_known_state() {
        assert!(gates().map(|(name, _)| name.to_lowercase()).is_sorted_by(|a, b| a < b));
        assert_eq!(gates().find(|(_, state)| !["on", "off", "missing", "internal"].contains(state)), None);
    }

    #[test]
    fn only_values_that_describe_xebec_are_accepted() {
        assert_eq!(check_flag("SidecarContainers=True, kube:GangScheduling=false,BtreeWatchCache=0,"), Ok(()));

        assert_eq!(check_flag("NodeSwap=true,WatchList=false"), Err(Error::AlwaysOn("WatchList".into())));
        assert_eq!(check_flag("GangScheduling=true"), Err(Error::NotImplemented("GangScheduling".into())));
        assert_eq!(check_flag("KubeletTracing=true"), Err(Error::NotImplemented("KubeletTracing".into())));
        assert_eq!(check_flag("Typo=false"), Err(Error::Unknown("Typo".into())));
        assert_eq!(check_flag("NodeSwap"), Err(Error::Syntax("NodeSwap".into())));
    }
}
