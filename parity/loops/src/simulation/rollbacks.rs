//! A leader knows all that was written before its election, so no lag excuses it for going back to an earlier template.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde_json::Value;
use xebec_api::meta;

use crate::{api::Write, driver::Objects};

const REVISION: &str = "deployment.kubernetes.io/revision";

pub struct Rollbacks<'a> {
    /// The store's revision at each election.
    elections: &'a [u64],
    /// By the UID of a Deployment: the store's revision at which its containers last changed.
    edited_at: BTreeMap<String, u64>,
}

fn containers(workload: &Value) -> &Value {
    &workload["spec"]["template"]["spec"]["containers"]
}

impl<'a> Rollbacks<'a> {
    pub fn new(elections: &'a [u64]) -> Self {
        Self { elections, edited_at: BTreeMap::new() }
    }

    pub fn check(&mut self, objects: &Objects, write: &Write) -> Result<()> {
        let Some(new) = write.new.as_deref() else { return Ok(()) };
        let old = write.old.as_deref();
        let written_at: u64 = meta::resource_version(new).parse()?;
        if meta::kind(new) == "Deployment" && old.map(containers) != Some(containers(new)) {
            self.edited_at.insert(meta::uid(new).to_owned(), written_at);
        }

        let becomes_newest = write.writer == "deployment-controller"
            && old.and_then(|old| meta::annotation(old, REVISION)) != meta::annotation(new, REVISION);
        let owner = meta::controller_of(new).and_then(|owner| objects.owner(&owner));
        let Some(deployment) = owner.filter(|_| becomes_newest) else { return Ok(()) };

        let edited_at = self.edited_at.get(meta::uid(deployment));
        let elected_at = self.elections.iter().rfind(|at| **at < written_at);
        if edited_at.zip(elected_at).is_some_and(|(edited_at, elected_at)| edited_at <= elected_at) {
            ensure!(containers(new) == containers(deployment), "a new leader rolls back to an earlier template");
        }
        Ok(())
    }
}
