//! Upstream's `NodeConformance` specs on the machine, as many as fit in a given time, and those on resources first.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};

use super::{Guest, REGISTRY, machine::Machine, master::Master};
use crate::conformance::ginkgo::Ginkgo;

pub const MACHINE: Machine = Machine { memory_mib: 6_144, ..Machine::SMALL };

const OF_RESOURCES: &str = r"\[sig-(node|storage)\].*(?i:resource|resize|limit|memory|cpu)";
/// These limit containers to 20m or 30m of a CPU. With so little of an emulated one, runc does not start them in time.
const OF_RESIZES: &str = "InPlace Resize";

/// One run of Ginkgo, which orders its specs at random.
struct Pass {
    name: &'static str,
    labels: &'static str,
    focus: Option<&'static str>,
    skip: Option<&'static str>,
}

const PASSES: [Pass; 3] = [
    Pass { name: "resources", labels: "NodeConformance", focus: Some(OF_RESOURCES), skip: None },
    Pass { name: "others", labels: "NodeConformance && !Slow", focus: None, skip: Some(OF_RESOURCES) },
    Pass { name: "slow", labels: "NodeConformance && Slow", focus: None, skip: Some(OF_RESOURCES) },
];
/// Less would end before the first spec.
const PASS_TIME_MIN: Duration = Duration::from_mins(2);
/// The specs wait for a pod as long as on a real machine, and each further one slows the emulated CPUs.
const PROCS: u16 = 4;
/// Parts of the reasons with which a spec may skip itself.
const INAPPLICABLE: [&str; 2] = ["at least 2", "at least two"];

/// `suite` has the specs' programs.
pub fn run(master: &Master, guest: &Guest, suite: &Path, is_emulated: bool, time: Duration, out: &Path) -> Result<()> {
    master.join(guest)?;

    let started = Instant::now();
    let mut failed = Vec::new();
    for Pass { name, labels, focus, skip } in PASSES {
        let limit = time.saturating_sub(started.elapsed());
        if limit < PASS_TIME_MIN {
            println!("{name}: no time is left");
            continue;
        }

        let mut arguments = vec![format!("--label-filter={labels}")];
        arguments.extend(focus.map(|regex| format!("--focus={regex}")));
        arguments
            .extend(skip.into_iter().chain(is_emulated.then_some(OF_RESIZES)).map(|regex| format!("--skip={regex}")));
        let ginkgo = Ginkgo {
            suite,
            kubeconfig: &master.kubeconfig(),
            kubectl: master.kubectl_program(),
            registry: REGISTRY,
            nodes: 1,
            procs: PROCS,
            timeout: &format!("{}s", limit.as_secs()),
            arguments,
            driver: None,
            out: &out.join(name),
        };

        let (tally, _) = ginkgo.run(&INAPPLICABLE)?;
        print!("{name}:\n{tally}");
        if !tally.all_that_ran_passed() {
            failed.push(name);
        }
    }

    ensure!(failed.is_empty(), "specs failed; see {failed:?} in {}", out.display());
    Ok(())
}
