//! What `status` and `upgrade` learn from an API server about the whole control plane: who leads, what is slow, and whether
//! anything reconciles.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use serde::Deserialize;
use serde_json::Value;
use xebec_installer_core::{
    args,
    health::{Check, Finding},
    slowness,
};

use crate::{machine::Machine, wait::retry};

pub const CONTROL_PLANE_PATH: &str = "/xebec.io/v1/controlplane";
/// A component is healthy there while its leader keeps renewing a Lease, which takes its loop, an API server and the store.
const COMPONENTS_PATH: &str = "/api/v1/componentstatuses";
const LEASES_PATH: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
/// The duration of such a Lease, which is renewed every 5 s.
const RENEWAL_MAX: Duration = Duration::from_secs(15);
/// With one of these flags a component may renew no Lease, or another one.
const ELECTION_FLAGS: [&str; 3] = ["leader-elect", "leader-elect-resource-name", "config"];
/// Time for which a disk or a link must stay slow to be named.
const SLOWNESS_MIN: Duration = Duration::from_secs(1);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ControlPlane {
    /// The ID of the responding master's store member, in hex.
    pub served_by: String,
    /// By election.
    pub leaders: BTreeMap<String, String>,
    members: Vec<Member>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Member {
    id: String,
    name: String,
    raft: Raft,
    /// Why the responding master has no status of it.
    error: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Raft {
    sync_millis: u64,
    /// By the follower's ID.
    round_trip_millis: BTreeMap<String, u64>,
}

impl ControlPlane {
    pub async fn read(machine: &Machine, address: IpAddr) -> Result<Self> {
        Ok(serde_json::from_str(&machine.get(address, CONTROL_PLANE_PATH).await?)?)
    }

    /// A member reports the sync that is in flight too, and one slow sync is no slow disk. So slowness is read twice.
    pub(super) async fn read_settled(machine: &Machine, address: IpAddr) -> Result<Self> {
        let first = Self::read(machine, address).await?;
        if first.slowness().is_empty() {
            return Ok(first);
        }

        tokio::time::sleep(SLOWNESS_MIN).await;
        Self::read(machine, address).await
    }

    /// The members that respond to this master.
    pub(super) fn reached(&self) -> impl Iterator<Item = &String> {
        self.members.iter().filter(|member| member.error.is_none()).map(|member| &member.name)
    }

    /// A warning for each slow disk and link.
    pub fn slowness(&self) -> Vec<Finding> {
        let mut warnings = Vec::new();
        for Member { name, raft, .. } in &self.members {
            warnings.extend(slowness::of_sync(name, Duration::from_millis(raft.sync_millis)));

            for follower in &self.members {
                let round_trip = raft.round_trip_millis.get(&follower.id).copied().map(Duration::from_millis);
                warnings.extend(round_trip.and_then(|time| slowness::of_round_trip(name, &follower.name, time)));
            }
        }
        warnings.into_iter().map(|warning| Finding::warning(Check::Hardware, warning)).collect()
    }
}

/// The names and Leases of the components that this cluster elects in the usual way.
fn elected(machine: &Machine) -> impl Iterator<Item = (&'static str, &'static str)> {
    let has_own_election = |flags: &[String]| flags.iter().any(|flag| ELECTION_FLAGS.contains(&args::split(flag).0));
    let flags = &machine.config.args;

    let scheduler = (!has_own_election(&flags.scheduler)).then_some(("scheduler", "kube-scheduler"));
    let controllers =
        (!has_own_election(&flags.controllers)).then_some(("controller-manager", "kube-controller-manager"));
    scheduler.into_iter().chain(controllers)
}

/// Fails unless the scheduler and the controllers each have a leader that has worked lately. An API server judges that by its own
/// clock, so one that says so is enough.
pub async fn check_reconciling(machine: &Machine, servers: &[IpAddr]) -> Result<()> {
    let mut idle: Vec<_> = elected(machine).map(|(name, _)| name).collect();
    for server in servers {
        if !idle.is_empty() {
            let components: Value = serde_json::from_str(&machine.get(*server, COMPONENTS_PATH).await?)?;
            idle.retain(|name| !is_healthy(&components, name));
        }
    }

    ensure!(idle.is_empty(), "no working leader of the {}", idle.join(" and the "));
    Ok(())
}

fn is_healthy(components: &Value, name: &str) -> bool {
    let mut items = components["items"].as_array().into_iter().flatten();
    items.any(|item| item["metadata"]["name"] == name && item["conditions"][0]["status"] == "True")
}

/// Waits until each leader renews its Lease. After a restart, a recent renewal may be the old process's.
pub async fn wait_for_reconciling(machine: &Machine, server: IpAddr) -> Result<()> {
    let wait = async |(name, lease): (&str, &str)| {
        let path = format!("{LEASES_PATH}/{lease}");
        let before = machine.get(server, &path).await?;
        retry(RENEWAL_MAX, async || {
            ensure!(machine.get(server, &path).await? != before, "no working leader of the {name}");
            Ok(())
        })
        .await
    };
    try_join_all(elected(machine).map(wait)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing;

    #[test]
    fn a_slow_disk_and_a_slow_link_are_named_and_an_older_member_is_not() {
        let members = json!([
            {"id": "a", "name": "m1", "raft": {"syncMillis": 2, "roundTripMillis": {"b": 1, "c": 300}}},
            {"id": "b", "name": "m2", "raft": {"syncMillis": 500, "roundTripMillis": {}}},
            {"id": "c", "name": "m3", "raft": {"term": 2}},
        ]);
        let warnings = serde_json::from_value::<ControlPlane>(json!({"members": members})).unwrap().slowness();

        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(
            warnings[0].message.starts_with("m1 and m3 have a slow link")
                && warnings[1].message.starts_with("m2 has a slow disk")
        );
    }

    #[test]
    fn a_component_must_be_healthy_unless_it_elects_otherwise() {
        let component = |name, status| json!({"metadata": {"name": name}, "conditions": [{"status": status}]});
        let components = json!({"items": [component("scheduler", "False"), component("controller-manager", "True")]});
        assert_eq!(["scheduler", "controller-manager"].map(|name| is_healthy(&components, name)), [false, true]);

        let (_dir, machine) = testing::machine("args: {scheduler: [leader-elect=false]}");
        assert_eq!(elected(&machine).collect::<Vec<_>>(), [("controller-manager", "kube-controller-manager")]);
    }
}
