//! The history: in revision order for snapshots and hashes, and per key for historical reads.

use std::collections::HashMap;
use std::ops::ControlFlow;

use xebec_store_core::{Command, DeleteRange, KeyRange, KeyValue, Op, Put, ReadView, Revision, Txn, Write};
use xebec_store_disk::{CompactionStep, Keyspace, Version, VersionChange, View};

use crate::commands::{bytes, commit, compact, delete, open, put};
use crate::range_hashes::tamper;

/// Keys, and how many commands change one of them.
const KEYS: usize = 499;
const COMMANDS: usize = 2_500;

fn change(number: usize) -> Command {
    // In no order, and some keys never.
    let key = bytes(&format!("key{}", number * number % KEYS));
    let put = Put { key: key.clone(), value: bytes(&format!("value{number}")), ..Put::default() };
    let delete = DeleteRange { range: KeyRange::Key(key), prev_kv: false };
    let txn = |success| Command::Txn(Txn { success, ..Txn::default() });
    match number % 10 {
        0 => Command::DeleteRange(delete),
        // Twice at one revision.
        3 => txn(vec![Op::Put(put), Op::DeleteRange(delete)]),
        7 => txn(vec![Op::DeleteRange(delete), Op::Put(put)]),
        _ => Command::Put(put),
    }
}

/// Makes a history, one half of it in tables and the other in memory, and returns what was written.
fn fill(keyspace: &Keyspace) -> Vec<Write> {
    let commands: Vec<_> = (0..COMMANDS).map(change).collect();
    let (older, newer) = commands.split_at(COMMANDS / 2);
    let mut applied = commit(keyspace, older);
    keyspace.make_durable().unwrap();
    applied.extend(commit(keyspace, newer));
    applied.into_iter().flat_map(|applied| applied.writes).collect()
}

/// The versions expected from these writes.
fn kept(writes: &[Write], compacted: Revision) -> Vec<Version> {
    let mut versions = Vec::new();
    let mut ends = HashMap::new();
    // Backwards, so that it is known what ended a version.
    for write in writes.iter().rev() {
        let (version, is_kept) = match write {
            Write::Put { sub, kv, .. } => {
                let revision = kv.mod_revision;
                let until = ends.insert(kv.key.clone(), revision);
                let change = VersionChange::Put(kv.clone());
                let is_true_or_later = revision > compacted || until.is_none_or(|until| until > compacted);
                (Version { revision, sub: *sub, change }, is_true_or_later)
            }
            Write::Delete { revision, sub, prev } => {
                ends.insert(prev.key.clone(), *revision);
                let change = VersionChange::Delete(prev.key.clone());
                (Version { revision: *revision, sub: *sub, change }, *revision >= compacted)
            }
            _ => continue,
        };

        if is_kept {
            versions.push(version);
        }
    }

    versions.reverse();
    versions
}

/// Breaks off after `count_max` versions.
fn visited(view: &View, count_max: usize) -> Vec<Version> {
    let mut versions = Vec::new();
    view.versions(&mut |version| {
        versions.push(version);
        if versions.len() == count_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })
    .unwrap();
    versions
}

/// Names the first difference, and not thousands of versions.
fn assert_same(found: &[Version], expected: &[Version]) {
    assert_eq!(found.iter().zip(expected).find(|(found, expected)| found != expected), None);
    assert_eq!(found.len(), expected.len());
}

#[test]
fn versions_are_visited_in_order_until_the_visitor_breaks() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    let expected = kept(&fill(&keyspace), Revision(0));
    let view = keyspace.view();
    assert_same(&visited(&view, usize::MAX), &expected);
    for count in [1, 2, 700] {
        assert_same(&visited(&view, count), &expected[..count]);
    }
}

#[test]
fn history_does_not_depend_on_gc_progress() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    let writes = fill(&keyspace);
    let compacted = Revision(keyspace.view().current_revision().0 / 2);
    commit(&keyspace, &[compact(compacted.0)]);
    let expected = kept(&writes, compacted);
    loop {
        assert_same(&visited(&keyspace.view(), usize::MAX), &expected);
        if keyspace.compact_step_pausing(|| {}).unwrap() == CompactionStep::Done {
            return;
        }
    }
}

#[test]
fn commits_and_compactions_proceed_while_a_step_pauses() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    let mut writes = fill(&keyspace);
    let mut compacted = Revision(keyspace.view().current_revision().0 / 2);
    commit(&keyspace, &[compact(compacted.0)]);

    let mut steps = 0;
    let mut pauses = 0;
    let mut write_meanwhile = || {
        pauses += 1;
        let mut commands = vec![change(COMMANDS + pauses)];
        if pauses % 50 == 0 {
            compacted = compacted.next();
            commands.push(compact(compacted.0));
        }
        writes.extend(commit(&keyspace, &commands).into_iter().flat_map(|applied| applied.writes));
    };

    while keyspace.compact_step_pausing(&mut write_meanwhile).unwrap() != CompactionStep::Done {
        steps += 1;
    }

    assert!(steps > 10 && pauses > 10 * steps, "{pauses} pauses in {steps} steps");
    assert!(keyspace.is_clean());
    assert_same(&visited(&keyspace.view(), usize::MAX), &kept(&writes, compacted));
}

#[test]
fn view_history_is_unaffected_by_later_changes() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    let expected = kept(&fill(&keyspace), Revision(0));
    let view = keyspace.view();
    let delete = Command::DeleteRange(DeleteRange { range: KeyRange::all(), prev_kv: false });
    commit(&keyspace, &[put("key1", "later"), delete, compact(view.current_revision().0 + 2)]);
    while keyspace.compact_step_pausing(|| {}).unwrap() != CompactionStep::Done {}
    keyspace.reclaim();
    assert_same(&visited(&view, usize::MAX), &expected);
}

/// One key that is repeatedly written and deleted, so that its generations have several waypoints or none.
fn live_often(keyspace: &Keyspace) {
    let mut commands = Vec::new();
    for puts in [100, 1, 33, 0, 64, 31, 40] {
        commands.extend((0..puts).map(|number| put("hot", &format!("value{number}"))));
        commands.extend([put("hotter", "neighbour"), delete("hot")]);
    }
    commands.extend((0..70).map(|number| put("hot", &format!("last{number}"))));
    commit(keyspace, &commands);
}

#[test]
fn every_revision_of_a_recreated_key_is_readable_until_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    live_often(&keyspace);

    let view = keyspace.view();
    let last = view.current_revision();
    let mut versions = visited(&view, usize::MAX).into_iter().peekable();
    let mut expected: HashMap<Revision, Option<KeyValue>> = HashMap::new();
    let mut truth = None;
    for at in (1..=last.0).map(Revision) {
        while let Some(version) = versions.next_if(|version| version.revision <= at) {
            match version.change {
                VersionChange::Put(kv) if kv.key == "hot" => truth = Some(kv),
                VersionChange::Delete(key) if key == "hot" => truth = None,
                _ => {}
            }
        }
        expected.insert(at, truth.clone());
    }

    for compacted in [0, 50, 131, 300] {
        if compacted > 0 {
            commit(&keyspace, &[compact(compacted)]);
            while keyspace.compact_step_pausing(|| {}).unwrap() != CompactionStep::Done {}
        }

        let view = keyspace.view();
        for at in (compacted.max(1)..=last.0).map(Revision) {
            assert_eq!(view.get(b"hot", at).unwrap(), expected[&at], "at {at}, compacted {compacted}");

            let range = KeyRange::Span { start: bytes("hot"), end: bytes("hou") };
            let mut found = None;
            view.scan(&range, at, &mut |kv| {
                found = found.take().or(Some(kv).filter(|kv| kv.key == "hot"));
                ControlFlow::Continue(())
            })
            .unwrap();
            assert_eq!(found, expected[&at], "listed at {at}, compacted {compacted}");
        }
    }
}

#[test]
fn key_deleted_twice_in_one_transaction_is_readable_before_it() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    let delete = || Op::DeleteRange(DeleteRange { range: KeyRange::Key(bytes("k")), prev_kv: false });
    let again = Op::Put(Put { key: bytes("k"), value: bytes("again"), ..Put::default() });
    let success = vec![delete(), again, delete()];
    commit(&keyspace, &[put("k", "1"), put("k", "2"), Command::Txn(Txn { success, ..Txn::default() })]);
    drop(keyspace);
    // Nothing is in memory any more.
    let keyspace = open(dir.path());
    let at = |revision| keyspace.view().get(b"k", Revision(revision)).unwrap().map(|kv| kv.value);
    assert_eq!([at(2), at(3), at(4)], [Some(bytes("1")), Some(bytes("2")), None]);
}

#[test]
fn missing_version_is_reported_to_readers_that_need_it() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    commit(&keyspace, &[put("a", "1"), put("a", "lost"), put("a", "3"), put("a", "4")]);
    drop(keyspace);
    // From now on it is one of another key.
    tamper(dir.path(), "by_revision", "lost", |_, value| value[13] = b'z');
    let keyspace = open(dir.path());
    let view = keyspace.view();
    assert_eq!(view.get(b"a", Revision(4)).unwrap().unwrap().value, "3", "whoever goes less far does not hear of it");
    let reason = view.get(b"a", Revision(2)).unwrap_err().0.to_string();
    assert!(reason.contains("the version of revision 3 of a is missing"), "{reason}");
}
