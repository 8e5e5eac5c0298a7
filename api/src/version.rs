//! The oldest Kubernetes release that Xebec serves, which the exported types follow, and the data that describes all releases.

macro_rules! minor {
    () => {
        "35"
    };
}

macro_rules! data {
    ($extension:literal) => {
        include_str!(concat!("../schema/kubernetes", $extension))
    };
}

/// `Y` of `v1.Y.0`.
pub const MINOR: &str = minor!();
/// `1.Y`, as in user agents.
pub const RELEASE: &str = concat!("1.", minor!());
/// `v1.Y.0`, as nodes and OpenAPI documents report it.
pub const VERSION: &str = concat!("v1.", minor!(), ".0");
/// The API server's `gitVersion`.
pub const GIT_VERSION: &str = concat!("v1.", minor!(), ".0+xebec");

pub(crate) const SCHEMA: &str = data!(".schema");
pub(crate) const RESOURCES: &str = data!(".resources");
pub(crate) const GATES: &str = data!(".gates");

/// [`MINOR`] as a number.
pub fn minor() -> u32 {
    MINOR.parse().expect("a minor version is a number")
}

/// The validation rules of the schema's fields; their header explains the format.
pub fn validation_rules() -> &'static str {
    data!(".rules")
}
