//! The seeds of every test run: all faults, and exact replay.

use std::{
    path::Path,
    process::{Command as Process, Output},
    sync::atomic::Ordering,
    thread,
};

use xebec_store_core::{
    Alarm, AlarmKind, ClusterTime, Command, LeaseGrant, LeaseId, Put, ReadView,
    auth::{AuthCommand, Caller, Permission, PermissionKind},
};
use xebec_store_sim::{
    disk::{DiskSpeed, Ending},
    machine::{ELECTION_MILLIS, Machine},
    simulation::Outcome,
};

use crate::calm::Calm;

/// Simulated milliseconds with faults; the simulator's default.
const MILLIS: u64 = 20_000;

/// The number of seeds, starting at 1.
const SEEDS: u64 = 24;

/// Extra seeds tried if none of the above has a write rejected with NOSPACE. That needs a leader whose disk is full
/// when a write arrives, as in one seed of ten. After a change to the simulator or the store, one set in ten has none,
/// but all of these miss less than once in a million times.
const SEEDS_FOR_SPACE_MAX: u64 = 200;

fn simulator(arguments: &[&str]) -> Output {
    Process::new(env!("CARGO_BIN_EXE_xebec-store-sim")).args(arguments).output().unwrap()
}

fn one(seed: u64, steps: u64) -> Outcome {
    let seed = seed.to_string();
    let steps = steps.to_string();
    let output = simulator(&["--one", "--seed", &seed, "--steps", &steps]);
    let text = String::from_utf8_lossy(&output.stdout);
    let last = text.lines().last().unwrap_or_else(|| panic!("{}", String::from_utf8_lossy(&output.stderr)));
    serde_json::from_str(last).unwrap()
}

/// The hash covers every message, response, fault and member state. Seeds 2, 15 and 21 flip bits in tables, so
/// RocksDB's output must be deterministic too. Seeds 23 and 30 were once nondeterministic.
#[test]
fn a_seed_replays_exactly() {
    for seed in [2, 15, 21, 23, 30] {
        let seed = seed.to_string();
        let output = simulator(&["--seeds", "1", "--seed", &seed, "--twice"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    }
    let (one, two) = (one(1, 4_000), one(2, 4_000));
    assert!(one.operations > 50, "{one:?}");
    assert_ne!(one.trace_hash, two.trace_hash);
}

/// A counter from the simulator's summary line.
fn counted(summary: &str, what: &str) -> u64 {
    let (before, _) = summary.split_once(&format!(" {what}")).unwrap();
    before.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn default_seeds_violate_no_invariant() {
    let output = simulator(&["--seeds", &SEEDS.to_string(), "--seed", "1"]);
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}");
    assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
    let summary = text.lines().last().unwrap();
    assert!(summary.starts_with(&format!("{SEEDS} seeds (0 failed), ")), "{summary}");
    // Invariants hold trivially without faults. Scheduled faults prove little, since some find no target.
    for what in ["membership changes", "refused starts", "snapshots installed"] {
        assert!(counted(summary, what) > 0, "no {what}: {summary}");
    }
    assert!(counted(summary, "elections") > SEEDS, "every cluster has a first leader: {summary}");
    let mut more = SEEDS + 1..=SEEDS + SEEDS_FOR_SPACE_MAX;
    let is_refused = counted(summary, "writes rejected") > 0 || more.any(lacks_space);
    assert!(is_refused, "no write was refused for want of space: {summary}");
}

/// Whether a seed, which must also pass, has a write rejected with NOSPACE.
fn lacks_space(seed: u64) -> bool {
    let outcome = one(seed, MILLIS);
    assert_eq!(outcome.violation, None, "seed {seed}\n{}", outcome.tail.join("\n"));
    outcome.refused_for_space > 0
}

/// A member added and removed before it received any entry had no peers to ask about its removal.
const NEVER_TOLD: &str = "a removed member that never heard of the others";

/// A membership's side effects were written after the entries that a restarted member replayed in the same batch.
const OTHER_PORTIONS: &str = "the same entries in other portions came to another state";

/// Regression seeds, each named for its bug. A change to the simulator gives seeds different runs, so bugs found by
/// earlier versions have tests beside the fixed code.
#[test]
fn regression_seeds_pass() {
    let found = [(NEVER_TOLD, 14), (OTHER_PORTIONS, 58)];
    for (what, seed) in found {
        let outcome = one(seed, MILLIS);
        assert_eq!(outcome.violation, None, "{what}: seed {seed}\n{}", outcome.tail.join("\n"));
    }
}

/// Without a signal, failover takes the election timeout. Here the refused connection is the signal.
#[test]
fn killed_leader_is_replaced_well_before_the_election_timeout() {
    let simulate = || {
        let mut calm = Calm::begin();
        let leader = Calm::leader(&calm.machines).unwrap();
        calm.machines[leader].crash(Ending::Killed, false).unwrap();
        calm.until("a successor", |machines| Calm::leader(machines).is_some())
    };
    let gap = thread::spawn(simulate).join().unwrap();
    assert!(gap < ELECTION_MILLIS / 3, "{gap} ms");
}

/// The pre-votes that elected it must not make the survivors give way.
#[test]
fn leader_that_is_killed_right_after_its_election_is_replaced_as_fast() {
    let simulate = || {
        let mut calm = Calm::of(5);
        ["a successor", "another successor"].map(|awaited| {
            calm.pass(ELECTION_MILLIS / 10);
            let leader = Calm::leader(&calm.machines).unwrap();
            calm.machines[leader].crash(Ending::Killed, false).unwrap();
            calm.until(awaited, |machines| Calm::leader(machines).is_some())
        })
    };
    let gaps = thread::spawn(simulate).join().unwrap();
    assert!(gaps.iter().all(|gap| *gap < ELECTION_MILLIS / 3), "{gaps:?} ms");
}

/// It could keep committing on the followers' disks, but could not serve anything that needs its own (etcd-io/etcd
/// issue 15247).
#[test]
fn leader_with_a_stalled_disk_hands_over_leadership() {
    let simulate = || {
        let mut calm = Calm::begin();
        let held_up = Calm::leader(&calm.machines).unwrap();
        calm.machines[held_up].set_keyspace_full(true);
        let unanswered = calm.write(held_up);

        let is_replaced = |machines: &[Machine]| Calm::leader(machines).is_some_and(|leader| leader != held_up);
        let gap = calm.until("another leader", is_replaced);
        assert!(!unanswered.load(Ordering::Relaxed));

        let successor = Calm::leader(&calm.machines).unwrap();
        let answered = calm.write(successor);
        calm.until("an answer of the next leader", |_| answered.load(Ordering::Relaxed));

        // It does not campaign while the stall lasts.
        calm.pass(10 * ELECTION_MILLIS);
        assert_eq!(Calm::leader(&calm.machines), Some(successor));
        gap
    };

    let gap = thread::spawn(simulate).join().unwrap();
    // A disk may be slow briefly, and etcd's users have suffered from needless leader changes.
    assert!((5 * ELECTION_MILLIS..10 * ELECTION_MILLIS).contains(&gap), "{gap} ms");
}

/// Half of the TTL is left, plus a little: the next leader resumes from the replicated time, which may be as old as
/// `STAMP_AGE_MILLIS_MAX`, and adds `PROMOTION_EXTENSION_MILLIS_MAX` for keep-alives that it did not see (both in
/// `store/core/src/lease_table.rs`).
#[test]
fn leader_change_does_not_reset_a_lease_ttl() {
    let simulate = || {
        let mut calm = Calm::begin();
        let leader = Calm::leader(&calm.machines).unwrap();
        let grant = LeaseGrant { id: LeaseId(7), ttl_seconds: 120, now: ClusterTime(0) };
        let granted = calm.propose(leader, Command::LeaseGrant(grant));
        calm.until("a lease", |_| granted.load(Ordering::Relaxed));

        calm.pass(60_000);
        calm.machines[leader].crash(Ending::Killed, false).unwrap();
        calm.until("a successor", |machines| Calm::leader(machines).is_some());

        let successor = Calm::leader(&calm.machines).unwrap();
        let member = calm.machines[successor].member().unwrap().clone();
        let life = async move { member.lease_ttl(LeaseId(7)).await };
        let asked = calm.machines[successor].runtime().unwrap().spawn(life);
        calm.until("an answer", |_| asked.is_finished());
        let life = calm.machines[successor].runtime().unwrap().block_on(asked).unwrap();
        life.unwrap().unwrap().left_seconds
    };

    let left_seconds = thread::spawn(simulate).join().unwrap();
    assert!((55..=76).contains(&left_seconds), "{left_seconds} s");
}

/// One of each kind of state without a revision, and a historical version.
fn some_of_everything() -> Vec<Command> {
    let auth = |command| Command::Auth(command).by(Caller::anonymous());
    let secret = Permission { kind: PermissionKind::Read, key: "secret".into(), range_end: "".into() };
    let put = |value: &'static str| Command::Put(Put { key: "a".into(), value: value.into(), ..Put::default() });
    vec![
        put("first"),
        put("second"),
        Command::LeaseGrant(LeaseGrant { id: LeaseId(7), ttl_seconds: 600, now: ClusterTime(0) }),
        auth(AuthCommand::RoleAdd { name: "reader".into() }),
        auth(AuthCommand::RoleGrantPermission { role: "reader".into(), permission: Some(secret) }),
    ]
}

/// Changes some bytes of a value in a closed keyspace.
fn tamper(keyspace: &Path, column: &str, from: &[u8], to: &[u8]) {
    let mut entries = std::fs::read_dir(keyspace).unwrap().map(|entry| entry.unwrap().path());
    let database = entries.find(|path| path.is_dir()).unwrap();
    let options = rocksdb::Options::default();
    let columns = rocksdb::DB::list_cf(&options, &database).unwrap();
    let db = rocksdb::DB::open_cf(&options, &database, &columns).unwrap();
    let column = db.cf_handle(column).unwrap();
    let place = |value: &[u8]| value.windows(from.len()).position(|window| window == from);
    let mut records = db.iterator_cf(column, rocksdb::IteratorMode::Start).map(Result::unwrap);
    let (key, mut value, at) = records.find_map(|(key, value)| place(&value).map(|at| (key, value, at))).unwrap();
    value[at..at + to.len()].copy_from_slice(to);
    db.put_cf(column, key, value).unwrap();
    db.flush_cf(column).unwrap();
}

#[test]
fn member_with_divergent_history_lease_or_role_reports_corruption() {
    let changes: [(&str, &[u8], &[u8]); 3] = [
        ("by_revision", b"first", b"worst"),
        // 600 seconds and 601.
        ("leases", b"\x58\x02\0\0\0\0\0\0", b"\x59\x02\0\0\0\0\0\0"),
        ("meta", b"secret", b"public"),
    ];

    for (column, from, to) in changes {
        let simulate = move || {
            let mut calm = Calm::begin();
            let leader = Calm::leader(&calm.machines).unwrap();
            for command in some_of_everything() {
                let done = calm.propose(leader, command);
                calm.until("an answer", |_| done.load(Ordering::Relaxed));
            }
            calm.pass(500);

            let victim = (leader + 1) % 3;
            let other = (leader + 2) % 3;
            let member = calm.machines[victim].member().unwrap();
            let alarm = Alarm { member: member.id(), kind: AlarmKind::Corrupt };

            member.keyspace().make_durable().unwrap();
            calm.machines[victim].crash(Ending::Killed, false).unwrap();
            tamper(&calm.machines[victim].keyspace_dir(), column, from, to);
            calm.machines[victim].start().unwrap();
            calm.until("it is up", |machines| machines[victim].member().is_some());

            // Comparisons are rare while nothing is written.
            calm.write(leader);
            let alarms = |machine: &Machine| machine.member().unwrap().keyspace().view().alarms();
            calm.until("an alarm", |machines| !alarms(&machines[other]).is_empty());
            assert_eq!(alarms(&calm.machines[other]), [alarm], "{column}");
        };

        thread::spawn(simulate).join().unwrap();
    }
}

/// Members derive timeouts from the duration of their syncs, so a seed replays only if the host's time is not in it.
#[test]
fn a_member_measures_the_simulated_time_of_its_syncs_and_none_of_the_hosts() {
    let simulate = || {
        let mut calm = Calm::of(1);
        let syncs = |calm: &Calm| calm.machines[0].member().unwrap().log_fsyncs();
        let before = syncs(&calm);

        calm.machines[0].disk.set_speed(DiskSpeed { sync_micros_min: 500_000, sync_micros_max: 500_001 });
        let written = calm.write(0);
        calm.until("an answer", |_| written.load(Ordering::Relaxed));
        (syncs(&calm).count - before.count, syncs(&calm).sum_seconds - before.sum_seconds)
    };
    let (count, seconds) = thread::spawn(simulate).join().unwrap();

    assert!(count > 0);
    assert_eq!((seconds * 1e6).round() as u64, count * 500_000);
}
