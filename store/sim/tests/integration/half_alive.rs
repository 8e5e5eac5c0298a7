//! One member is half alive. Each of the others serves again within seconds, and leadership moves only if that helps.

use std::{sync::atomic::Ordering, thread, time::Duration};

use xebec_store_core::{ClusterTime, Command, LeaseGrant, LeaseId, Put, ReadView};
use xebec_store_raft::Member;
use xebec_store_sim::{
    disk::{DiskSpeed, Ending},
    faults::half_alive::{HalfAlive, IllMember, PACKET_BYTES_MAX},
    machine::{ELECTION_MILLIS, Machine},
};

use crate::calm::Calm;

const WRITE_INTERVAL_MILLIS: u64 = 250;
/// A write that takes longer is not served as usual.
const WRITE_MILLIS_MAX: u64 = 50;
const RECOVERY_MILLIS_MAX: u64 = 3_500;
/// By then the growing stalls have reached 1.5 s.
const STALLS_GROW_MILLIS: u64 = 5_500;

/// A simulation needs a thread that has drawn no randomness.
fn simulate<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> T {
    thread::spawn(run).join().unwrap()
}

fn member(calm: &Calm, id: usize) -> &Member {
    calm.machines[id].member().unwrap()
}

/// The leader, and then the others.
fn roles(calm: &Calm) -> (usize, Vec<usize>) {
    let leader = Calm::leader(&calm.machines).unwrap();
    (leader, (0..calm.machines.len()).filter(|id| *id != leader).collect())
}

/// Writes large values through `writers` for `millis`. Returns the time until the last write that was slow or failed.
fn write_for(calm: &mut Calm, ill: &mut IllMember, writers: &[usize], millis: u64) -> u64 {
    let put = Command::Put(Put { key: "key".into(), value: vec![0; PACKET_BYTES_MAX].into(), ..Put::default() });
    let mut writes = Vec::new();
    let mut last_bad = 0;

    for elapsed in 0..millis {
        match elapsed % WRITE_INTERVAL_MILLIS {
            0 => writes = writers.iter().map(|id| calm.propose(*id, put.clone())).collect(),
            WRITE_MILLIS_MAX if !writes.iter().all(|write| write.load(Ordering::Relaxed)) => last_bad = elapsed,
            _ => {}
        }
        ill.advance(calm.now, &mut calm.machines);
        calm.pass(1);
    }
    last_bad
}

fn leads(calm: &Calm, among: &[usize]) -> Option<usize> {
    among.iter().copied().find(|id| member(calm, *id).leads())
}

#[test]
fn a_half_alive_leader_is_replaced_once_although_only_one_follower_has_clients() {
    use HalfAlive::{GrowingStalls, LargePacketsLost, PeerPortClosed, ReceivesNothing, SendsNothing};

    for members in [3, 5] {
        for fault in [LargePacketsLost, PeerPortClosed, GrowingStalls, SendsNothing, ReceivesNothing] {
            simulate(move || {
                let mut calm = Calm::of(members);
                let (leader, followers) = roles(&calm);
                let term = member(&calm, leader).term();
                let bound = RECOVERY_MILLIS_MAX + if fault == GrowingStalls { STALLS_GROW_MILLIS } else { 0 };

                let mut ill = fault.inject(leader, &calm.machines, &calm.network);
                let recovery = write_for(&mut calm, &mut ill, &followers[..1], bound + 3_000);

                println!("{fault:?} of {members}: {recovery} ms");
                assert!(recovery <= bound, "{fault:?} of {members}: {recovery} ms");
                let successor = member(&calm, leads(&calm, &followers).unwrap());
                assert_eq!(successor.term(), term + 1, "{fault:?} of {members}");
                assert_eq!(
                    successor.election_timeout(),
                    Duration::from_millis(ELECTION_MILLIS),
                    "{fault:?} of {members}"
                );
            });
        }
    }
}

/// The ill leader always has the longest log.
#[test]
fn a_leader_whose_own_writes_stand_still_is_replaced_and_does_not_return() {
    simulate(|| {
        let mut calm = Calm::begin();
        let (leader, followers) = roles(&calm);

        let mut ill = HalfAlive::LargePacketsLost.inject(leader, &calm.machines, &calm.network);
        write_for(&mut calm, &mut ill, &[leader], RECOVERY_MILLIS_MAX);
        let successor = leads(&calm, &followers).unwrap();
        let term = member(&calm, successor).term();

        write_for(&mut calm, &mut ill, &[leader], 10_000);
        assert_eq!(member(&calm, successor).leads_in_term(), Some(term));
        assert!(member(&calm, leader).check_progress().is_err());
        assert!(followers.iter().all(|id| member(&calm, *id).check_progress().is_ok()));
    });
}

#[test]
fn a_half_alive_follower_disturbs_nobody() {
    for fault in HalfAlive::ALL {
        simulate(move || {
            let mut calm = Calm::begin();
            let (leader, followers) = roles(&calm);
            let term = member(&calm, leader).term();

            let mut ill = fault.inject(followers[0], &calm.machines, &calm.network);
            calm.write(followers[0]);
            assert_eq!(write_for(&mut calm, &mut ill, &[leader, followers[1]], 6_000), 0, "{fault:?}");

            assert_eq!(member(&calm, leader).leads_in_term(), Some(term), "{fault:?}");
            for id in [leader, followers[1]] {
                assert_eq!(member(&calm, id).election_timeout(), Duration::from_millis(ELECTION_MILLIS), "{fault:?}");
            }
        });
    }
}

#[test]
fn a_leaders_slow_syncs_delay_no_write_at_its_followers() {
    simulate(|| {
        let mut calm = Calm::begin();
        let (leader, followers) = roles(&calm);

        let mut ill = HalfAlive::SlowSyncs.inject(leader, &calm.machines, &calm.network);
        let recovery = write_for(&mut calm, &mut ill, &followers, 12_000);
        assert!(recovery <= 2 * RECOVERY_MILLIS_MAX, "{recovery} ms");
    });
}

#[test]
fn nothing_moves_if_all_lose_large_packets_and_no_member_is_ready_until_the_repair() {
    simulate(|| {
        let mut calm = Calm::begin();
        let (leader, followers) = roles(&calm);
        let term = member(&calm, leader).term();
        let ready = |calm: &Calm| (0..3).filter(|id| member(calm, *id).check_progress().is_ok()).count();

        for id in followers {
            HalfAlive::LargePacketsLost.inject(id, &calm.machines, &calm.network);
        }
        let mut ill = HalfAlive::LargePacketsLost.inject(leader, &calm.machines, &calm.network);
        write_for(&mut calm, &mut ill, &[0, 1, 2], 10_000);
        assert_eq!(ready(&calm), 0);

        calm.network.heal();
        calm.pass(2_000);
        assert_eq!(ready(&calm), 3);
        assert_eq!(member(&calm, leader).leads_in_term(), Some(term));
    });
}

#[test]
fn brief_pauses_of_a_follower_slow_neither_the_next_failover_nor_its_winner() {
    for paused in 0..2 {
        simulate(move || {
            let mut calm = Calm::begin();
            let (leader, followers) = roles(&calm);
            for _ in 0..5 {
                calm.machines[followers[paused]].pause(calm.now, 250, true);
                calm.pass(750);
            }

            calm.machines[leader].crash(Ending::PowerLoss, true).unwrap();
            let gap = calm.until("a successor", |machines| Calm::leader(machines).is_some());
            assert!(gap < 2 * ELECTION_MILLIS, "{gap} ms");

            calm.pass(1_000);
            for id in followers {
                assert_eq!(member(&calm, id).election_timeout(), Duration::from_millis(ELECTION_MILLIS));
            }
        });
    }
}

/// Saving a vote takes two syncs. A needed voter saves two, and then syncs the leader's first entry.
#[test]
fn quick_members_wait_for_the_slow_voters_that_they_need() {
    const SYNC_MILLIS: u64 = 1_000;
    const SLOW: DiskSpeed = DiskSpeed { sync_micros_min: SYNC_MILLIS * 1_000, sync_micros_max: SYNC_MILLIS * 1_000 };

    for (members, slow) in [(3, 0..1), (3, 1..2), (5, 0..2), (5, 1..3), (5, 2..4), (5, 0..1), (5, 3..4)] {
        simulate(move || {
            let mut calm = Calm::of(members);
            let (leader, followers) = roles(&calm);
            let term = member(&calm, leader).term();
            followers[slow.clone()].iter().for_each(|id| calm.machines[*id].disk.set_speed(SLOW));
            for _ in 0..4 {
                calm.write(leader);
                calm.pass(2 * SYNC_MILLIS);
            }

            calm.machines[leader].crash(Ending::PowerLoss, true).unwrap();
            let first_entry = member(&calm, followers[0]).status().last_index + 1;
            let has_applied =
                |machine: &Machine| machine.member().is_some_and(|it| it.status().applied_index >= first_entry);
            let gap = calm.until("a commit", |machines| machines.iter().any(has_applied));

            let terms = member(&calm, leads(&calm, &followers).unwrap()).term() - term;
            println!("{slow:?} of {members}: {gap} ms, {terms} terms");
            let is_needed = slow.len() == members / 2;
            let bound = if is_needed { 10 * SYNC_MILLIS } else { 3 * ELECTION_MILLIS };
            assert!(gap <= bound && terms <= 2, "{slow:?} of {members}: {gap} ms, {terms} terms");
        });
    }
}

#[test]
fn a_lease_does_not_age_without_a_quorum() {
    simulate(|| {
        let mut calm = Calm::begin();
        let (leader, followers) = roles(&calm);
        let has_lease = |calm: &Calm| !member(calm, leader).keyspace().view().leases().unwrap().is_empty();
        let grant = LeaseGrant { id: LeaseId(7), ttl_seconds: 4, now: ClusterTime(0) };
        let granted = calm.propose(leader, Command::LeaseGrant(grant));
        calm.until("a lease", |_| granted.load(Ordering::Relaxed));

        for id in followers {
            calm.machines[id].pause(calm.now, 10_000, true);
        }
        calm.pass(12_000);
        assert!(has_lease(&calm));

        calm.pass(3_000);
        assert!(!has_lease(&calm), "it expires in what was left of its time");
    });
}
