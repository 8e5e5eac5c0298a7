//! `cargo xtask undo`: mistakes of people, Helm and Argo CD are undone on the reference cluster, each by one command.
//!
//! All mistakes are made first. Then the store is compacted and all masters restart, so that only the journal knows the lost objects.
//! Each must return as it was. No write may fail during an undo, and no other pod may restart.

mod mistakes;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, ValueEnum};
use serde_json::Value;

use super::{compaction, images, poll::Polls, workstation::Workstation};
use crate::{
    build::{self, Profile},
    conformance::cluster::IsolatedCluster,
    wait,
};

/// From the start of `xebec undo` until everything serves again.
const RECOVERY_MAX: Duration = Duration::from_secs(60);
const MASTERS: [(&str, &str); 3] = [("m1", "10.77.0.11"), ("m2", "10.77.0.12"), ("m3", "10.77.0.13")];
/// The ConfigMap that a controller makes again in each namespace.
const ROOT_CA: &str = "kube-root-ca.crt";
/// Lines of a command's output that are printed, from its start and from its end.
const LINES_SHOWN: usize = 12;

const BYSTANDERS: &str = "kubectl create deployment bystander --image=xebec.local/busybox:1 --replicas=2 -- sleep 86400
    kubectl rollout status deployment/bystander --timeout=2m";
const THEIR_CONTAINERS: &str =
    "kubectl get pods -o jsonpath='{range .items[*].status.containerStatuses[*]}{.containerID} {.state}{end}'";
const WRITE: &str = "kubectl create configmap write-$(date +%s%N) -o jsonpath={.metadata.resourceVersion}";

#[derive(Args)]
pub struct Flags {
    /// The mistakes to undo, comma-separated [default: all]
    #[arg(long, value_enum, value_name = "PARTS", value_delimiter = ',')]
    only: Vec<Part>,
    /// The `xebec` to test [default: a release build of this checkout]
    #[arg(long, value_name = "BINARY")]
    binary: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// A namespace with PostgreSQL is deleted
    Namespace,
    /// A CRD with 1,000 objects is deleted
    Crd,
    /// A release is uninstalled
    Helm,
    /// An application is pruned
    ArgoCd,
}

/// A mistake that was made, and what its undo must achieve.
struct Mistake<'a> {
    /// The arguments of `xebec undo`.
    selection: String,
    before: Snapshot,
    /// Commands that succeed once the application serves again, and say so.
    serves: String,
    /// Goes on working with what has returned, and says how that went.
    afterwards: Box<dyn FnOnce() -> Result<String> + 'a>,
}

/// Objects as they were at some time, without what the API server and the controllers set anew.
struct Snapshot {
    /// The commands that print them as JSON lists.
    query: String,
    objects: BTreeMap<String, Value>,
}

pub fn run(flags: &Flags) -> Result<()> {
    let is_chosen = |part: &Part| flags.only.is_empty() || flags.only.contains(part);
    let parts: Vec<Part> = Part::value_variants().iter().copied().filter(is_chosen).collect();
    let xebec = flags.binary.clone().map_or_else(|| build::xebec(Profile::Release), Ok)?;
    let images = if is_chosen(&Part::Namespace) { Some(images::postgresql()?) } else { None };
    compaction::install_etcdctl()?;

    Workstation::run("undo", &xebec, |workstation, cluster| {
        let _registries = images.map(|images| cluster.start_registries(&images, &workstation.dir)).transpose()?;
        scenario(workstation, cluster, &parts)
    })?;
    println!("passed");
    Ok(())
}

fn scenario(workstation: &Workstation, cluster: &IsolatedCluster, parts: &[Part]) -> Result<()> {
    workstation.script(BYSTANDERS)?;
    let containers = workstation.script(THEIR_CONTAINERS)?;
    ensure!(containers.matches("running").count() == 2, "the other pods do not run: {containers}");

    let mut made = Vec::new();
    for part in parts {
        made.push(match part {
            Part::Namespace => mistakes::delete_namespace(workstation)?,
            Part::Crd => mistakes::delete_crd(workstation)?,
            Part::Helm => mistakes::uninstall_release(workstation)?,
            Part::ArgoCd => mistakes::prune_application(workstation)?,
        });
    }

    compact_and_restart(workstation, cluster)?;
    for mistake in made {
        undo(workstation, mistake)?;
    }

    let now = workstation.script(THEIR_CONTAINERS)?;
    ensure!(now == containers, "other pods have restarted:\n{containers}\n{now}");
    workstation.report("no other pod has restarted");
    workstation.script("! grep panicked ${KUBECONFIG%/*}/m?/master.log").map(drop)
}

fn compact_and_restart(workstation: &Workstation, cluster: &IsolatedCluster) -> Result<()> {
    let each_master = |path: &str| {
        let get = |(_, address): &(&str, &str)| format!("kubectl --server=https://{address}:6443 get --raw '{path}'\n");
        workstation.eventually(&MASTERS.iter().map(get).collect::<String>())
    };

    // A request lets a server's journal catch up, as the five minutes before a real compaction would.
    let revision = workstation.script(WRITE)?;
    each_master("/xebec.io/v1/changes?limit=1")?;
    workstation.script(&compaction::commands(MASTERS[0].1, "${KUBECONFIG%/*}/m1/certs", &revision))?;

    for verb in ["kill", "start"] {
        for (name, _) in MASTERS {
            cluster.host(&[verb, name])?;
        }
    }
    each_master("/readyz")?;
    workstation.report(&format!("the store is compacted to {revision}, and all masters were killed and are back"));
    Ok(())
}

fn undo(workstation: &Workstation, mistake: Mistake<'_>) -> Result<()> {
    let Mistake { selection, before, serves, afterwards } = mistake;
    let listed = workstation.eventually(&format!("xebec changes {selection} 2>&1"))?;
    workstation.report(&format!("$ xebec changes {selection}\n{}", shortened(&listed)));

    let write = || workstation.script(WRITE);
    let writes = Polls::repeating(&write, || {
        let started = Instant::now();
        let printed = workstation.script(&format!("xebec undo {selection} --yes 2>&1"))?;
        let took = started.elapsed();
        workstation.report(&format!("$ xebec undo {selection} --yes    # {took:.1?}\n{}", shortened(&printed)));

        let left = RECOVERY_MAX.saturating_sub(took);
        let served = wait::until("it serves again", left, || workstation.script(&serves))?;
        let took = started.elapsed();
        workstation.report(&format!("after {took:.1?}, {served}"));
        ensure!(took <= RECOVERY_MAX, "that is later than {RECOVERY_MAX:?}");
        Ok(())
    })?;

    let count = writes.require_no_failure()?;
    before.require_unchanged(workstation)?;
    let objects = before.objects.len();
    workstation.report(&format!("all {objects} objects are as before, with their UIDs; none of {count} writes failed"));
    workstation.report(&afterwards()?);
    Ok(())
}

fn shortened(output: &str) -> String {
    let lines: Vec<&str> = output.lines().collect();
    if lines.len() <= 2 * LINES_SHOWN {
        return output.to_owned();
    }
    [&lines[..LINES_SHOWN], &["..."], &lines[lines.len() - LINES_SHOWN..]].concat().join("\n")
}

impl Snapshot {
    /// Each of `selections` is the arguments of a `kubectl get` that prints a list.
    fn take(workstation: &Workstation, selections: &[&str]) -> Result<Self> {
        let query: String = selections.iter().map(|selection| format!("kubectl get {selection} -o json\n")).collect();
        let objects = comparable(&workstation.script(&query)?)?;
        ensure!(!objects.is_empty(), "`{query}` prints no object");
        Ok(Self { query, objects })
    }

    fn require_unchanged(&self, workstation: &Workstation) -> Result<()> {
        let now = comparable(&workstation.script(&self.query)?)?;
        for (name, before) in &self.objects {
            let after = now.get(name).with_context(|| format!("{name} has not returned"))?;
            ensure!(after == before, "{name} was\n{before}\nand is\n{after}");
        }

        let extra: Vec<_> = now.keys().filter(|name| !self.objects.contains_key(*name)).collect();
        ensure!(extra.is_empty(), "there are further objects: {extra:?}");
        Ok(())
    }
}

/// The items of JSON lists, by kind and name.
fn comparable(lists: &str) -> Result<BTreeMap<String, Value>> {
    let mut objects = BTreeMap::new();
    for list in serde_json::Deserializer::from_str(lists).into_iter::<Value>() {
        for item in list?["items"].as_array().context("kubectl printed no list")? {
            if item["metadata"]["name"] == ROOT_CA {
                continue;
            }

            let mut object = item.clone();
            object["status"] = Value::Null;
            for field in ["resourceVersion", "generation", "creationTimestamp"] {
                object["metadata"][field] = Value::Null;
            }
            objects.insert(format!("{} {}", item["kind"], item["metadata"]["name"]), object);
        }
    }
    Ok(objects)
}
