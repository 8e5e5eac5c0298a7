//! `cargo xtask bench changes`: the time in which `xebec changes` finds one removed label, below many later changes.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use serde_json::Value;

use crate::{
    build::{self, Profile},
    scenarios::workstation::Workstation,
};

const TIME_MAX: Duration = Duration::from_secs(2);
/// The ConfigMaps that are changed; each round changes them all.
const OBJECTS: u32 = 500;
/// Each has a connection of its own through the load balancer.
const SEARCHES: usize = 6;

const MISTAKE: &str = "kubectl create configmap routes; kubectl label configmap routes reflector=true
    kubectl --as=alice --as-group=system:masters label configmap routes reflector-";
const CREDENTIALS: &str = r#"
    field() { kubectl config view --raw -o "jsonpath={..$1-data}" | base64 -d; }
    umask 077; field certificate-authority >ca.crt; field client-certificate >admin.crt; field client-key >admin.key
    kubectl config view -o 'jsonpath={..server}'"#;
const SEARCH: &str = "xebec changes configmap/routes --namespace default";

#[derive(Args)]
pub struct Flags {
    /// Changes of other objects that follow the removal
    #[arg(long, value_name = "N", default_value_t = 200_000)]
    changes: u32,
}

/// Prints each search's time, and fails if their median is above [`TIME_MAX`].
pub fn run(flags: &Flags) -> Result<()> {
    Workstation::run("bench-changes", &build::xebec(Profile::Release)?, |workstation, _| {
        workstation.script(MISTAKE)?;
        let changes = make_changes(workstation, flags.changes)?;

        let mut times = Vec::new();
        let mut printed = String::new();
        for _ in 0..SEARCHES {
            let started = Instant::now();
            printed = workstation.script(SEARCH)?;
            times.push(started.elapsed());

            let newest = printed.split("\n\n").next().unwrap_or_default();
            ensure!(newest.contains("alice") && newest.contains("reflector"), "the removal is not shown:\n{printed}");
        }

        println!("$ {SEARCH}\n{printed}\n\nmachine: {}", xebec_machine::describe());
        println!("among {changes} changes, the searches took {times:.2?}");
        times.sort_unstable();
        ensure!(times[SEARCHES / 2] <= TIME_MAX, "the median is above {TIME_MAX:?}");
        Ok(())
    })
}

/// Makes at least so many, and returns their number once the journal has them all.
fn make_changes(workstation: &Workstation, wanted: u32) -> Result<u32> {
    let server = workstation.script(CREDENTIALS)?;
    workstation.create_many(OBJECTS, "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: load-NUMBER}")?;

    let rounds = wanted.div_ceil(OBJECTS).max(1);
    let patched = workstation.script(&format!(
        r#"for round in $(seq 2 {rounds}); do
               curl -sS --parallel --parallel-max 64 --cacert ca.crt --cert admin.crt --key admin.key -o /dev/null -w '%{{http_code}}\n' \
                   -X PATCH -H 'Content-Type: application/merge-patch+json' -d '{{"data": {{"round": "'$round'"}}}}' \
                   '{server}/api/v1/namespaces/default/configmaps/load-[1-{OBJECTS}]' 2>>curl.log || true
           done | grep -c '^200$' || true"#
    ))?;
    let changes = OBJECTS + patched.parse::<u32>()?;
    ensure!(changes >= wanted - wanted / 100, "only {changes} writes succeeded; see curl.log");

    // A search that skips a gap would have less to do.
    workstation.eventually(&format!(
        "{SEARCH} >search.log 2>&1; cat search.log; ! grep -q 'warning: changes from' search.log"
    ))?;
    let state: Value = serde_json::from_str(&workstation.script("kubectl get --raw /xebec.io/v1/journal")?)?;
    workstation.report(&format!("{changes} changes are made; a master's journal has {} bytes", state["bytes"]));
    Ok(changes)
}
