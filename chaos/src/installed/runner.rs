//! A whole run, from its flags to its verdict.

use std::{
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use tokio_util::sync::CancellationToken;
use xebec_cluster::with_cleanup;
use xebec_machine::{preflight, shell};

use super::{
    cluster::Cluster,
    faults::{self, Fault},
    host,
    judges::Judge,
    matrix,
    operations::Operation,
    operator, round,
    schedule::{self, Round},
    slow::{self, SlowFlags},
};
use crate::{names, run::Flags};

/// A rotation rewrites every Secret, so there should not be many.
const WRITES_PER_SECOND_DEFAULT: u32 = 3;

/// What is done with the masters. It is decided before they are installed, so that a wrong flag fails at once.
enum Plan {
    Rounds(Box<dyn Iterator<Item = Round>>),
    Slow,
    Matrix(matrix::Plan),
    Judge(Judge),
}

pub async fn run(flags: Flags, slow: SlowFlags, stop: CancellationToken) -> Result<()> {
    if let Some(listing) = Judge::listing(&flags) {
        print!("{listing}");
        return Ok(());
    }
    if flags.matrix.is_chosen && flags.faults == ["list"] {
        print!("{}", names::listing::<crate::matrix::faults::Fault>());
        return Ok(());
    }
    if flags.faults == ["list"] || flags.workload == ["list"] {
        print!("{}", if flags.faults == ["list"] { names::listing::<Fault>() } else { names::listing::<Operation>() });
        return Ok(());
    }

    // Not a thread of tokio's pool: it enters another network namespace for good.
    let (sender, receiver) = tokio::sync::oneshot::channel();
    thread::spawn(move || sender.send(run_in_folder(&flags, &slow, &stop)).ok());
    receiver.await.context("the run panicked")?
}

fn run_in_folder(flags: &Flags, slow: &SlowFlags, stop: &CancellationToken) -> Result<()> {
    let seed = flags.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let plan = if flags.matrix.is_chosen {
        Plan::Matrix(matrix::Plan::of(flags)?)
    } else if let Some(judge) = Judge::of(flags, seed)? {
        Plan::Judge(judge)
    } else if !slow.conditions.is_empty() {
        Plan::Slow
    } else {
        Plan::Rounds(Box::new(rounds(flags, seed)?))
    };

    ensure!(preflight::is_root(), "--installed needs root, for network namespaces and simulated disks");
    for binary in flags.binary.iter().chain(&flags.upgrade_to) {
        let is_safe = !Path::new("/run/systemd/system").exists()
            || shell::succeeds(&binary.to_string_lossy(), &["upgrade", "--help"]);
        ensure!(is_safe, "{} is too old for a machine with systemd: it would install a unit", binary.display());
    }
    host::sweep()?;

    let name = format!("{}-installed-{seed}", jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S"));
    let folder = std::path::absolute(flags.out.join(name))?;
    let scratch = folder.join("hosts");
    fs::create_dir_all(&folder)
        .and_then(|()| fs::create_dir(&scratch))
        .with_context(|| format!("failed to create {}", scratch.display()))?;

    let result = Cluster::create(flags, &folder, &scratch, stop.child_token()).and_then(|cluster| match plan {
        Plan::Matrix(matrix) => matrix.run(&cluster, &folder),
        Plan::Judge(judge) => judge.run(&cluster, flags, seed, &folder),
        Plan::Slow => slow::run(&cluster, slow, flags.time),
        Plan::Rounds(rounds) => {
            println!("{} --installed", flags.command(seed));
            run_on(&cluster, flags, rounds)
        }
    });
    let removed = fs::remove_dir_all(&scratch).with_context(|| format!("failed to remove {}", scratch.display()));
    println!("the commands' output and the masters' logs are in {}", folder.display());
    ensure!(!stop.is_cancelled(), "interrupted");
    with_cleanup(result, removed)
}

fn rounds(flags: &Flags, seed: u64) -> Result<impl Iterator<Item = Round> + use<>> {
    let mut operations: Vec<Operation> = names::chosen("--installed --workload", &flags.workload)?;
    if flags.upgrade_to.is_some() && flags.workload.is_empty() {
        operations.retain(|operation| !operation.needs_shared_state());
    }
    Ok(schedule::rounds(seed, operations, names::chosen("--installed --faults", &flags.faults)?))
}

fn run_on(cluster: &Cluster, flags: &Flags, rounds: impl Iterator<Item = Round>) -> Result<()> {
    operator::install(cluster)?;

    let pause = Duration::from_secs(1) / flags.rate.unwrap_or(WRITES_PER_SECOND_DEFAULT);
    let count = thread::scope(|scope| {
        let background = [scope.spawn(|| cluster.keep_writing(pause)), scope.spawn(|| cluster.watch_holders())];
        let stop_guard = cluster.stop.drop_guard_ref();
        let played = play(cluster, flags, rounds);

        drop(stop_guard);
        faults::heal(cluster)?;
        for task in background {
            task.join().map_err(|_| anyhow!("a thread of the run panicked"))??;
        }
        played
    })?;

    println!("passed: {count} rounds, {} acknowledged writes", cluster.ledger().count());
    Ok(())
}

/// Begins rounds until the time is up, and at least one for each operation that was asked for. Returns their number.
fn play(cluster: &Cluster, flags: &Flags, rounds: impl Iterator<Item = Round>) -> Result<usize> {
    cluster.wait_for_write()?;
    let started = Instant::now();
    let mut count = 0;

    for round in rounds {
        println!("{:>4} s  {round}", started.elapsed().as_secs());
        round::play(cluster, &round).with_context(|| format!("violated in `{round}`"))?;

        count += 1;
        if started.elapsed() >= flags.time && count >= flags.workload.len() {
            break;
        }
    }
    Ok(count)
}
