//! The Kubernetes releases that this binary serves. A cluster is at one of them (docs/kubernetes-versions.md).

use std::fmt;
use std::str::FromStr;

/// On a Node and on a master's lease: the newest release that its binary supports.
pub const NEWEST_RELEASE_ANNOTATION: &str = "xebec.io/newest-kubernetes-version";
/// The header in the response to a node's Lease renewal that has `Y` of the cluster's version `1.Y`.
pub const MINOR_VERSION_HEADER: &str = "x-xebec-kubernetes-minor";

/// A minor release of Kubernetes that can be served, such as `1.36`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Release(u32);

/// A text names no release that can be served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{:?} is not a Kubernetes version from {} to {}", .0, Release::OLDEST, Release::NEWEST)]
pub struct UnknownRelease(String);

impl Release {
    /// Also the release of a cluster that has none stored, and of the items that are exported without one.
    pub const OLDEST: Self = Self(35);
    /// The last one in the schema's data.
    pub const NEWEST: Self = Self(37);

    /// The oldest first.
    pub fn all() -> impl Iterator<Item = Self> {
        (Self::OLDEST.0..=Self::NEWEST.0).map(Self)
    }

    /// `None` if `1.minor` cannot be served.
    pub fn of_minor(minor: u32) -> Option<Self> {
        Self::all().find(|release| release.0 == minor)
    }

    /// The release of a `since=37` in the schema's data.
    pub(crate) fn of_data(minor: &str) -> Option<Self> {
        Self::of_minor(minor.parse().ok()?)
    }

    /// `Y` of `1.Y`.
    pub fn minor(self) -> u32 {
        self.0
    }

    /// Whether it has what `1.minor` introduced.
    pub fn is_at_least(self, minor: u32) -> bool {
        self.0 >= minor
    }

    /// `v1.Y.0`, as nodes and OpenAPI documents report it.
    pub fn version(self) -> String {
        format!("v{self}.0")
    }

    /// The API server's `gitVersion`.
    pub fn git_version(self) -> String {
        self.version() + "+xebec"
    }
}

impl fmt::Display for Release {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "1.{}", self.0)
    }
}

impl FromStr for Release {
    type Err = UnknownRelease;

    fn from_str(text: &str) -> Result<Self, UnknownRelease> {
        let wanted = text.strip_prefix('v').unwrap_or(text);
        Self::all().find(|release| release.to_string() == wanted).ok_or_else(|| UnknownRelease(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_release_is_that_of_the_exported_constants() {
        assert_eq!(Release::OLDEST.to_string(), crate::version::RELEASE);
        assert_eq!(Release::OLDEST.git_version(), crate::version::GIT_VERSION);
    }

    #[test]
    fn only_a_served_minor_version_is_a_release() {
        assert_eq!("v1.36".parse::<Release>().map(Release::minor), Ok(36));
        for text in ["1.34", "1.99", "1.36.0", "36", "2.36", ""] {
            assert!(text.parse::<Release>().is_err(), "{text}");
        }
    }
}
