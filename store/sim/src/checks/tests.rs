//! Tests each check on histories that it must accept and reject.

use std::collections::BTreeMap;

use xebec_store_core::{ClusterTime, Command, DeleteRange, KeyRange, LeaseGrant, LeaseId, LeaseRevoke, Put, Revision};

use super::{Truth, leases, operations, raft::Committed, service};
use crate::history::{Answer, Ask, Operation};

/// The model for a log of these commands, committed 100 ms apart from 0 ms on.
fn truth<const COUNT: usize>(commands: [Command; COUNT]) -> Truth {
    let seen = |(index, command): (u64, Command)| {
        let commands = [command].into();
        (index, Committed { term: 1, digest: 0, commands, members: None, seen_millis: index * 100 })
    };
    let committed: BTreeMap<u64, Committed> = (0..).zip(commands).map(seen).collect();
    Truth::new(&committed).unwrap()
}

/// A request sent at this time with a prompt response.
fn operation(began_millis: u64, ask: Ask, answer: Answer) -> Operation {
    let ended_millis = began_millis + 10;
    let began = began_millis;
    let ended = ended_millis;
    Operation { client: 0, member: 0, boot: 1, ask, began, ended, began_millis, ended_millis, answer }
}

fn unknown() -> Answer {
    Answer::Unknown("request timed out".to_owned())
}

fn refused() -> Answer {
    Answer::Refused("no leader".to_owned())
}

fn grant() -> Command {
    Command::LeaseGrant(LeaseGrant { id: LeaseId(7), ttl_seconds: 5, now: ClusterTime(0) })
}

fn revoke() -> Command {
    Command::LeaseRevoke(LeaseRevoke { ids: vec![LeaseId(7)] })
}

fn put(value: &'static str, lease: i64) -> Command {
    Command::Put(Put { key: "a".into(), value: value.into(), lease: LeaseId(lease), ..Put::default() })
}

fn delete() -> Command {
    Command::DeleteRange(DeleteRange { range: KeyRange::Key("a".into()), prev_kv: true })
}

fn ask_put(value: &str, lease: i64) -> Ask {
    Ask::Put { key: "a".to_owned(), value: value.to_owned(), lease }
}

fn ask_delete() -> Ask {
    Ask::Delete { key: "a".to_owned(), range_end: String::new() }
}

#[test]
fn grants_revocations_and_compactions_that_were_acknowledged_are_in_the_log() {
    let answered = [
        operation(0, Ask::Grant { id: 7, ttl_seconds: 5 }, Answer::Grant { ttl_seconds: 5 }),
        operation(100, Ask::Revoke { id: 7 }, Answer::Revoke { revision: 1 }),
        operation(200, Ask::Compact { revision: 1 }, Answer::Compact),
    ];
    let log = truth([grant(), revoke(), Command::Compact { revision: Revision(1) }]);
    operations::check(&log, &answered).unwrap();
    for lost in answered {
        operations::check(&truth([]), &[lost]).unwrap_err();
    }
    // It expired later, after another write.
    let expired = truth([grant(), put("x", 0), revoke()]);
    let revoked = operation(50, Ask::Revoke { id: 7 }, Answer::Revoke { revision: 1 });
    operations::check(&expired, &[operation(0, ask_put("x", 0), unknown()), revoked]).unwrap_err();
}

#[test]
fn only_leases_that_exist_are_kept_alive() {
    let log = truth([grant(), revoke()]);
    let check = |began_millis, id, ttl_seconds| {
        let kept = operation(began_millis, Ask::KeepAlive { id }, Answer::KeepAlive { ttl_seconds });
        operations::check(&log, &[kept])
    };
    check(99, 7, 5).unwrap();
    check(101, 7, 0).unwrap();
    check(101, 7, 5).unwrap_err();
    check(99, 8, 5).unwrap_err();
}

#[test]
fn a_put_has_the_lease_that_was_asked_for() {
    let log = truth([grant(), put("x", 7)]);
    for answer in [Answer::Put { revision: 2, prev: None }, unknown()] {
        operations::check(&log, &[operation(0, ask_put("x", 7), answer.clone())]).unwrap();
        operations::check(&log, &[operation(0, ask_put("x", 0), answer)]).unwrap_err();
    }
}

#[test]
fn each_deletion_has_an_earlier_request_that_was_not_rejected() {
    let once = truth([put("x", 0), delete()]);
    let twice = truth([put("x", 0), delete(), put("y", 0), delete()]);
    let check = |log: &Truth, deletions: &[(u64, Answer)]| {
        let puts = ["x", "y"].map(|value| operation(0, ask_put(value, 0), unknown()));
        let deletions = deletions.iter().map(|(began, answer)| operation(*began, ask_delete(), answer.clone()));
        operations::check(log, &puts.into_iter().chain(deletions).collect::<Vec<_>>())
    };
    check(&once, &[(50, unknown())]).unwrap();
    check(&once, &[]).unwrap_err();
    check(&once, &[(50, refused())]).unwrap_err();
    check(&once, &[(101, unknown())]).unwrap_err();
    check(&twice, &[(50, unknown())]).unwrap_err();
    check(&twice, &[(50, unknown()), (250, unknown())]).unwrap();
}

#[test]
fn lease_is_revoked_early_only_on_a_request_that_was_not_rejected() {
    let log = truth([grant(), revoke()]);
    let check = |began_millis, answer| {
        let granted = operation(0, Ask::Grant { id: 7, ttl_seconds: 5 }, Answer::Grant { ttl_seconds: 5 });
        leases::check(&log, &[granted, operation(began_millis, Ask::Revoke { id: 7 }, answer)], &[])
    };
    check(50, unknown()).unwrap();
    check(50, refused()).unwrap_err();
    check(101, unknown()).unwrap_err();
}

#[test]
fn store_that_rejects_nearly_everything_fails() {
    let puts = |count, answer: &Answer| vec![operation(0, ask_put("x", 0), answer.clone()); count];
    service::check(&puts(10, &Answer::Put { revision: 2, prev: None }), 20_000).unwrap();
    service::check(&puts(9, &Answer::Put { revision: 2, prev: None }), 20_000).unwrap_err();
    service::check(&puts(1_000, &refused()), 20_000).unwrap_err();
}
