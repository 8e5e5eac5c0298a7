//! Chaos runs on a store and a control plane with all checkers, and cleanup after an interrupted run.

use std::{
    collections::BTreeSet,
    env,
    ffi::{OsStr, OsString},
    fs,
    path::Path,
    process::Command,
    sync::LazyLock,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use nix::fcntl::{Flock, FlockArg};
use tokio_util::sync::CancellationToken;
use xebec_chaos::run::Flags;
use xebec_machine::{cgroups, process::wait_for};

/// All hosts run a development build, and share two cores, so an election can take many times as long as usual.
const SHARED_MACHINE: &str = "--outage-max=30s";
/// Without it, the leader's faults would outlast that bound, and leave no time for the others.
const SHORT_FAULTS: &str = "--fault-duration=4s";
/// Long enough for each of these faults. `power-loss-all` guards against a regression: data directories whose own directory
/// entries are not synced.
const STORE: [&str; 6] = [
    SHARED_MACHINE,
    SHORT_FAULTS,
    "--time=200s",
    "--seed=20261121",
    "--rate=600",
    "--faults=kill-leader,pause-leader,leader-alone,one-way,power-loss-all,torn-writes,disk-hang,disk-failing,\
     member-replace-leader,member-guest,handover,rolling-upgrade,certificate-rotation,authority-rotation,\
     snapshot-restore,clock-jump,clock-drift",
];
/// Long enough for each of these faults. The first four guard against a retried creation that resurrects a deleted Service,
/// the clock jumps against tolerations that are timed by the wall clock.
const PLANE: [&str; 6] = [
    SHARED_MACHINE,
    SHORT_FAULTS,
    "--time=150s",
    "--seed=20261121",
    "--hollow=2",
    "--faults=kill-leader,pause-scheduler,leader-alone,node-lost,node-cut,kill-controllers,agent-killed,\
     clock-jump,node-clock,slow",
];
/// Long enough for each fault that strikes all members at once, and for the others that slow or old hardware brings. The load
/// is light, so that the faults and not the clients slow the members down.
const SLOW_HARDWARE: [&str; 9] = [
    "--time=220s",
    "--seed=20261230",
    "--members=5",
    "--rate=20",
    "--workload=register,set",
    "--outage-max=15s",
    "--fault-duration=2s",
    "--fault-interval=3s",
    "--faults=degraded,partial,store-full,old-image,silent-leader",
];
/// Runs that a machine has at the same time (`stores/claim.rs`).
const RUNS: std::ops::Range<u8> = 0..8;
/// A fault must have begun within this time.
const BEGUN_MAX: Duration = Duration::from_secs(120);

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    line: Flags,
}

fn binary() -> Result<OsString> {
    env::var_os("XEBEC_BINARY").context("XEBEC_BINARY is not set: run `cargo xtask test`")
}

fn flags(out: &Path, arguments: &[&str]) -> Result<Flags> {
    LazyLock::force(&LEFT_BEFORE);

    let binary = binary()?;
    let given = arguments.iter().map(OsStr::new);
    let own = [OsStr::new("--binary"), &binary, OsStr::new("--out"), out.as_os_str()];
    Ok(Line::try_parse_from([OsStr::new("chaos")].into_iter().chain(given).chain(own))?.line)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_passes_all_checks_under_faults() -> Result<()> {
    let out = tempfile::tempdir()?;
    // A copy at another path serves as the second build.
    let next = out.path().join("xebec");
    fs::copy(binary()?, &next).context("cannot copy the program")?;
    let upgrade = format!("--upgrade-to={}", next.display());
    let store = [&STORE[..], &[upgrade.as_str()]].concat();
    flags(out.path(), &store)?.run(CancellationToken::new()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_control_plane_passes_all_checks_under_faults() -> Result<()> {
    let out = tempfile::tempdir()?;
    flags(out.path(), &PLANE)?.run(CancellationToken::new()).await
}

/// The run is undecided, and so fails, with fewer than five undos.
#[tokio::test(flavor = "multi_thread")]
async fn wrong_writes_are_undone_under_faults() -> Result<()> {
    let out = tempfile::tempdir()?;
    let timing = [SHARED_MACHINE, SHORT_FAULTS, "--time=35s", "--seed=1", "--request-timeout=10s"];
    let load = ["--hollow=1", "--workload=undo", "--faults=kill-leader,kill-controllers"];

    flags(out.path(), &[&timing[..], &load].concat())?.run(CancellationToken::new()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn five_members_serve_on_slow_hardware_and_through_partial_partitions() -> Result<()> {
    let out = tempfile::tempdir()?;
    flags(out.path(), &SLOW_HARDWARE)?.run(CancellationToken::new()).await?;
    nothing_is_left(out.path())
}

/// One round of each fault.
#[tokio::test(flavor = "multi_thread")]
async fn databases_keep_their_rows_through_restores_lost_disks_and_recreated_objects() -> Result<()> {
    let out = tempfile::tempdir()?;
    flags(out.path(), &["--data", "--time=1s", "--seed=1"])?.run(CancellationToken::new()).await?;
    nothing_is_left(out.path())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_healthy_member_serves_beside_a_half_alive_leader() -> Result<()> {
    let out = tempfile::tempdir()?;
    let timing = ["--time=85s", "--seed=1", "--outage-max=15s", "--fault-duration=2s", "--fault-interval=3s"];
    let load = ["--rate=20", "--workload=register", "--faults=gray"];

    flags(out.path(), &[&timing[..], &load].concat())?.run(CancellationToken::new()).await?;
    nothing_is_left(out.path())
}

/// The fault stops all members for longer than the bound, and claims that a majority remains.
#[tokio::test(flavor = "multi_thread")]
async fn a_fault_of_ones_own_is_injected_and_healed_and_its_outage_is_found() -> Result<()> {
    const STOP_ALL: &str = r#"--fault-command=stop-all=
        [ $XEBEC_CHAOS_PHASE = inject ] && signal=STOP || signal=CONT
        kill -$signal $(cat "$XEBEC_CHAOS_FOLDER"/m?/store.pid | grep -Po 'pid":\K[0-9]+')"#;

    let out = tempfile::tempdir()?;
    let timing = ["--time=20s", "--seed=1", "--fault-duration=6s", "--outage-max=2s", "--rate=20"];
    let own = ["--workload=register", "--faults=none", STOP_ALL, "--fault-keeps-quorum=stop-all"];

    let outcome = flags(out.path(), &[&timing[..], &own].concat())?.run(CancellationToken::new()).await;
    let told = format!("{:#}", outcome.err().context("the outage must fail the run")?);
    ensure!(told.contains("checks failed: availability (unavailable"), "{told}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_cannot_start_says_why_and_leaves_nothing_behind() -> Result<()> {
    for target in ["--hollow=2", "--members=3"] {
        let out = tempfile::tempdir()?;
        let flags = flags(out.path(), &[target, "--faults=power-loss", "--member-arg=--no-such-flag"])?;

        let told = flags.run(CancellationToken::new()).await.err().context("the start must fail")?;
        ensure!(format!("{told:#}").contains("no-such-flag"), "{told:#}");
        nothing_is_left(out.path())?;
    }
    Ok(())
}

/// Whether a fault has begun in the run whose folder is made in `out`.
fn is_broken(out: &Path) -> bool {
    let folders = fs::read_dir(out).into_iter().flatten().flatten();
    let mut histories = folders.filter_map(|folder| fs::read_to_string(folder.path().join("history.jsonl")).ok());
    histories.any(|history| history.contains(r#""phase":"begin""#))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_run_leaves_nothing_behind() -> Result<()> {
    let out = tempfile::tempdir()?;
    let stop = CancellationToken::new();
    let flags = flags(out.path(), &["--time=5m", "--seed=7", "--rate=200", "--faults=halves,disk-slow,clock-jump"])?;
    let place = out.path().to_owned();
    let look = move || wait_for(BEGUN_MAX, "a fault", || Ok(is_broken(&place).then_some(())));
    let interrupt = async {
        let seen = tokio::task::spawn_blocking(look).await;
        stop.cancel();
        seen
    };
    let (outcome, seen) = tokio::join!(flags.run(stop.clone()), interrupt);
    seen??;
    outcome?;
    nothing_is_left(out.path())
}

/// It takes seconds until there is a cluster, and nobody would wait for a workload.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_start_fails_and_leaves_nothing_behind() -> Result<()> {
    let out = tempfile::tempdir()?;
    let stop = CancellationToken::new();
    stop.cancel();
    let flags = flags(out.path(), &["--time=5m", "--seed=7", "--hollow=2", "--faults=none"])?;
    let told = flags.run(stop).await.err().context("an interrupted start must fail")?;
    ensure!(format!("{told:#}").contains("interrupted"), "{told:#}");
    nothing_is_left(out.path())
}

/// Fails if a run left a disk, hosts, a cgroup or a cluster's keys behind.
fn nothing_is_left(out: &Path) -> Result<()> {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    ensure!(!mounts.contains(&out.display().to_string()), "a disk is left: {mounts}");

    let left = &leftovers()? - &*LEFT_BEFORE;
    ensure!(left.is_empty(), "left behind: {left:?}");
    Ok(())
}

/// What runs that were killed have left before the first of these tests. Only the next run in the same slot removes that.
static LEFT_BEFORE: LazyLock<BTreeSet<String>> = LazyLock::new(|| leftovers().expect("the slots can be listed"));

/// The hosts, cgroups and directories of the slots that no run holds.
fn leftovers() -> Result<BTreeSet<String>> {
    let mut left = BTreeSet::new();
    for number in RUNS {
        for (lock, name) in [("xebec-chaos", "xchaos"), ("xebec-chaos-plane", "xplane")] {
            let lock = fs::File::create(env::temp_dir().join(format!("{lock}-{number}.lock")))?;
            let Ok(_held) = Flock::lock(lock, FlockArg::LockExclusiveNonblock) else { continue };

            let name = format!("{name}{number}");
            let hosts = String::from_utf8(Command::new("ip").args(["netns", "list"]).output()?.stdout)?;
            let parts = [
                ("hosts", hosts.contains(&format!("{name}-"))),
                ("a cgroup", !cgroups::find(&format!("{name}-m1-cpu")).is_empty()),
                ("the directory", Path::new("/var/lib/xebec").join(&name).exists()),
            ];
            left.extend(parts.iter().filter(|(_, is_left)| *is_left).map(|(part, _)| format!("{part} of {name}")));
        }
    }
    Ok(left)
}
