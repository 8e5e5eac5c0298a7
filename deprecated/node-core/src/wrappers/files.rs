//! Which files a ConfigMap, Secret, downward API or projected volume holds.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, Volume};

pub use live::files::{
    Error, File, Files, MODE_DEFAULT, ProjectedToken, has_content, nested_mount_points, owners, projected_tokens,
};
use live::{
    byte_budget::{BuildError, ByteBudget},
    env::{DownwardValues, Objects},
};

/// Former name of [`ProjectedToken`].
#[deprecated(note = "renamed to `ProjectedToken`")]
pub type TokenWish = ProjectedToken;

/// Former name of [`live::files::projected_tokens`].
#[deprecated(note = "renamed to `projected_tokens`")]
pub fn token_wishes(volume: &Volume) -> Vec<ProjectedToken> {
    live::files::projected_tokens(volume)
}

/// [`volume_files_within`] without a limit.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn volume_files(
    pod: &Pod,
    volume: &Volume,
    objects: &Objects,
    tokens: &BTreeMap<ProjectedToken, String>,
    facts: &DownwardValues,
) -> Result<Option<Files>, Error> {
    super::unlimited(|budget| volume_files_within(pod, volume, objects, tokens, facts, budget))
}

/// The files of a volume that is made of API objects; `None` if it is of another kind.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn volume_files_within(
    pod: &Pod,
    volume: &Volume,
    objects: &Objects,
    tokens: &BTreeMap<ProjectedToken, String>,
    facts: &DownwardValues,
    budget: &mut ByteBudget,
) -> Result<Option<Files>, BuildError<Error>> {
    live::files::volume_files(pod, volume, objects, tokens, facts, budget)
}
