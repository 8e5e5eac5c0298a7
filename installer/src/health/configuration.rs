//! Whether the masters run the cluster's configuration.

use anyhow::Result;
use xebec_installer_core::{
    config_rollout,
    health::{Check, Finding},
    shared_config::{Difference, differences},
};

use crate::machine::{
    Machine,
    keys::Keys,
    shared_config::{self, Revisions},
    store_client::StoreClient,
};

pub(super) async fn findings(machine: &Machine) -> Result<Vec<Finding>> {
    let current = Revisions::read(machine, &Keys::load(machine)?).await?.current;
    let masters = shared_config::masters(&StoreClient::local(machine)?).await?;

    let mut advice = config_rollout::advise(&masters, current.as_deref());
    if current.is_none() {
        advice.warnings.extend(shared_differences(machine).await);
    }

    let failures = advice.failures.into_iter().map(|message| Finding::failure(Check::Configuration, message));
    let warnings = advice.warnings.into_iter().map(|message| Finding::warning(Check::Configuration, message));
    Ok(failures.chain(warnings).collect())
}

/// The settings in which the masters already run differently.
async fn shared_differences(machine: &Machine) -> Vec<String> {
    let published = shared_config::published(machine).await.unwrap_or_default();
    let Ok(keys) = Keys::load(machine) else { return Vec::new() };

    let own = shared_config::digests(machine, &keys);
    let found = differences(&own, &published.others);
    let is_running =
        |difference: &&Difference| published.running.as_ref().is_some_and(|running| !difference.is_new(&own, running));
    found.iter().filter(is_running).map(|difference| format!("In config.yaml, {difference}.")).collect()
}
