//! `--feature-gates`. A setting is accepted if it describes what Xebec does in one of the Kubernetes releases that it serves.

use crate::features::GateSettings;
use crate::release::Release;

/// Why a setting is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The setting has no boolean value.
    #[error("{0:?} is not of the form Name=true or Name=false")]
    Syntax(String),
    /// The table has no such gate.
    #[error("unrecognized feature gate in Kubernetes {} to {}: {}", Release::OLDEST, Release::NEWEST, .0)]
    Unknown(String),
    /// The feature cannot be turned off.
    #[error("the feature {0} is always on in Xebec; remove {0}=false")]
    AlwaysOn(String),
    /// The feature cannot be turned on.
    #[error("Xebec does not implement the feature {0}; remove {0}=true")]
    NotImplemented(String),
}

/// Checks that Xebec behaves as Kubernetes does with this value of the gate.
pub fn check(name: &str, is_enabled: bool) -> Result<(), Error> {
    GateSettings::of_gate(name, is_enabled).map(drop)
}

/// Checks a flag's value: `Name=true,kube:Other=false`.
pub fn check_flag(settings: &str) -> Result<(), Error> {
    GateSettings::parse(settings).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_that_describe_xebec_are_accepted() {
        assert_eq!(check_flag("SidecarContainers=True, kube:GangScheduling=false,BtreeWatchCache=0,"), Ok(()));

        assert_eq!(check_flag("NodeSwap=true,WatchList=false"), Err(Error::AlwaysOn("WatchList".into())));
        assert_eq!(check_flag("GangScheduling=true"), Err(Error::NotImplemented("GangScheduling".into())));
        assert_eq!(check_flag("WinOverlay=true"), Err(Error::NotImplemented("WinOverlay".into())));
        assert_eq!(check_flag("Typo=false"), Err(Error::Unknown("Typo".into())));
        assert_eq!(check_flag("NodeSwap"), Err(Error::Syntax("NodeSwap".into())));
    }
}
