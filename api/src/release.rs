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

/// This binary cannot serve a cluster. Serving the nearest release instead would raise it unasked, or drop its fields.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnservedCluster {
    /// Its version has been dropped.
    #[error(
        "the cluster is at Kubernetes {version}, and this binary serves {oldest} or later; install the earlier package again, \
         and raise the version with `xebec upgrade --kubernetes {oldest}` first"
    )]
    TooOld {
        /// The cluster's.
        version: String,
        /// The oldest that is served.
        oldest: Release,
    },
    /// A later binary has stored its version.
    #[error(
        "the cluster is at Kubernetes {version}, and this binary serves at most {newest}; install a later package, and lower the \
         version with it before you return to this one"
    )]
    TooNew {
        /// The cluster's.
        version: String,
        /// The newest that is served.
        newest: Release,
    },
}

impl Release {
    /// The version of a cluster that has none stored, and the only one that Xebec 0.3 serves. It stays when that release is dropped.
    pub const UNRECORDED: &str = "1.35";
    /// Also the release of the items that are exported without one.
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

    /// The release of a cluster, by the version that is stored for it.
    ///
    /// # Errors
    /// This binary does not serve it.
    pub fn of_cluster(stored: Option<&str>) -> Result<Self, UnservedCluster> {
        Self::of_cluster_within(stored, Self::OLDEST, Self::NEWEST)
    }

    fn of_cluster_within(stored: Option<&str>, oldest: Self, newest: Self) -> Result<Self, UnservedCluster> {
        let version = stored.unwrap_or(Self::UNRECORDED);
        match version.strip_prefix("1.").and_then(|minor| minor.parse::<u32>().ok()) {
            Some(minor) if minor < oldest.0 => Err(UnservedCluster::TooOld { version: version.to_owned(), oldest }),
            Some(minor) if minor <= newest.0 => Ok(Self(minor)),
            _ => Err(UnservedCluster::TooNew { version: version.to_owned(), newest }),
        }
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

    #[test]
    fn a_binary_that_has_dropped_a_clusters_release_does_not_raise_it() {
        let served = |stored, oldest| Release::of_cluster_within(stored, Release(oldest), Release(39));
        let too_old = Err(UnservedCluster::TooOld { version: "1.35".to_owned(), oldest: Release(36) });

        assert_eq!(served(None, 35), Ok(Release(35)));
        assert_eq!(served(None, 36), too_old);
        assert_eq!(served(Some("1.35"), 36), too_old);
        assert_eq!(served(Some("1.36"), 36), Ok(Release(36)));
        for later in ["1.40", "2.0"] {
            assert!(matches!(served(Some(later), 36), Err(UnservedCluster::TooNew { .. })), "{later}");
        }
    }
}
