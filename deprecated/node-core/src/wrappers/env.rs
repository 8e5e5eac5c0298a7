//! Environments of containers: references, `$(NAME)` expansion, service links, and the downward API's fields.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, Service};

use live::byte_budget::{BuildError, ByteBudget, TooLarge};
pub use live::env::{
    DownwardValues, Error, Objects, expand_command, field_value, missing_variables, resource_value, with_default_limits,
};

/// Former name of [`live::env::DownwardValues`].
#[deprecated(note = "renamed to `DownwardValues`")]
pub type Facts = live::env::DownwardValues;

/// [`expand_within`] without a limit.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn expand(text: &str, known: &BTreeMap<String, String>) -> String {
    expand_within(text, known, &mut ByteBudget::new(usize::MAX)).expect("no sum exceeds usize::MAX")
}

/// Expands `$(NAME)` from `known`; `$$` is a dollar, unknown names stay as they are (`third_party/forked/golang/expansion`).
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn expand_within(
    text: &str,
    known: &BTreeMap<String, String>,
    budget: &mut ByteBudget,
) -> Result<String, TooLarge> {
    live::env::expand(text, known, budget)
}

/// [`environment_within`] without a limit.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn environment(
    pod: &Pod,
    container: &Container,
    objects: &Objects,
    services: &[&Service],
    facts: &DownwardValues,
) -> Result<Vec<(String, String)>, Error> {
    super::unlimited(|budget| environment_within(pod, container, objects, services, facts, budget))
}

/// The container's environment, in order. `services` are those of the pod's namespace plus `default/kubernetes`.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn environment_within(
    pod: &Pod,
    container: &Container,
    objects: &Objects,
    services: &[&Service],
    facts: &DownwardValues,
    budget: &mut ByteBudget,
) -> Result<Vec<(String, String)>, BuildError<Error>> {
    live::env::environment(pod, container, objects, services, facts, budget)
}
