//! What the chaos runner needs beyond the released items. It may change in any release.

pub use crate::{
    cleanup::with_cleanup,
    kubernetes_version::{INITIAL_VERSION_VARIABLE, require_version, set_initial_version},
    spec::master,
    up::start_or_resume,
};
