//! Former names of exported items. Each is re-exported at its former path.

use k8s_openapi::api::core::v1::{Pod, Volume};

use crate::files::ProjectedToken;

/// Former name of [`crate::env::DownwardValues`].
#[deprecated(note = "renamed to `DownwardValues`")]
pub type Facts = crate::env::DownwardValues;

/// Former name of [`crate::plan::WorkerState`].
#[deprecated(note = "renamed to `WorkerState`")]
pub type Knowledge = crate::plan::WorkerState;

/// Former name of [`ProjectedToken`].
#[deprecated(note = "renamed to `ProjectedToken`")]
pub type TokenWish = ProjectedToken;

/// Former name of [`crate::files::projected_tokens`].
#[deprecated(note = "renamed to `projected_tokens`")]
pub fn token_wishes(volume: &Volume) -> Vec<ProjectedToken> {
    crate::files::projected_tokens(volume)
}

/// Former name of [`crate::pod::target_container`].
#[deprecated(note = "renamed to `target_container`")]
pub fn debugged<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    crate::pod::target_container(pod, name)
}
