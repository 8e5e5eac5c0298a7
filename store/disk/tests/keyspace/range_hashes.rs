//! Range hashes are equal on all members, and differ if any replicated record is changed.

use std::path::Path;

use bytes::Bytes;
use proptest::prelude::*;
use xebec_store_core::auth::{AuthCommand, Caller, Permission, PermissionKind};
use xebec_store_core::{ClusterTime, Command, LeaseGrant, LeaseId, Put, ReadView};
use xebec_store_disk::{CompactionStep, HashRange, Keyspace, RangeHashes, ScanCursor, verify};

use crate::commands::{at, bytes, command, commit, compact, delete, open, put};

fn sums(keyspace: &Keyspace, hash_range: &HashRange) -> RangeHashes {
    keyspace.view().range_hashes(hash_range, || {}).unwrap()
}

fn everything(keyspace: &Keyspace) -> RangeHashes {
    sums(keyspace, &HashRange::default())
}

/// The whole state in ranges of a few records.
fn in_pieces(keyspace: &Keyspace) -> Vec<HashRange> {
    let view = keyspace.view();
    let mut ranges = Vec::new();
    let mut from = ScanCursor::default();
    loop {
        let hash_range = view.hash_range(from, 300, || {}).unwrap();
        ranges.push(hash_range.clone());
        match hash_range.to {
            Some(to) => from = to,
            None => return ranges,
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20))]
    #[test]
    fn hashes_do_not_depend_on_batching_gc_or_checkpoints(
        commands in prop::collection::vec(command(), 1..60),
        portion in 1usize..7,
        steps in prop::collection::vec(any::<bool>(), 60),
    ) {
        let dirs = tempfile::tempdir().unwrap();
        let together = open(&dirs.path().join("together"));
        let apart = open(&dirs.path().join("apart"));
        let copy = open(&dirs.path().join("copy"));

        for commands in commands.chunks(portion) {
            commit(&together, commands);
        }

        for (number, (command, cleans)) in commands.iter().zip(steps).enumerate() {
            commit(&apart, std::slice::from_ref(command));
            if cleans {
                apart.compact_step_pausing(|| {}).unwrap();
            }
            if number == commands.len() / 2 {
                let files = dirs.path().join("checkpoint");
                let checkpoint = apart.checkpoint(&files).unwrap();
                copy.install_checkpoint(&files, &checkpoint).unwrap();
            } else if number > commands.len() / 2 {
                commit(&copy, std::slice::from_ref(command));
            }
        }

        let expected = everything(&together);
        prop_assert_eq!(&everything(&apart), &expected);
        prop_assert_eq!(&everything(&copy), &expected);
        for hash_range in in_pieces(&together) {
            prop_assert_eq!(sums(&apart, &hash_range), sums(&together, &hash_range));
        }

        while together.compact_step_pausing(|| {}).unwrap() != CompactionStep::Done {}
        prop_assert_eq!(everything(&together), expected, "removing old versions changes nothing");
    }
}

/// Something of everything, and much of it old.
fn fill(keyspace: &Keyspace) {
    let auth = |command| Command::Auth(command).by(Caller::anonymous());
    let secret = Permission { kind: PermissionKind::Read, key: bytes("secret"), range_end: Bytes::new() };
    let lease = |id| Command::LeaseGrant(LeaseGrant { id: LeaseId(id), ttl_seconds: 600, now: ClusterTime(1) });
    let leased = Put { key: bytes("leased"), lease: LeaseId(7), ..Put::default() };

    let mut commands = vec![
        auth(AuthCommand::RoleAdd { name: "reader".into() }),
        auth(AuthCommand::RoleGrantPermission { role: "reader".into(), permission: Some(secret) }),
        Command::SetClusterRecord { name: "version".into(), value: Some(bytes("3.7.0")) },
        lease(7),
        lease(8),
        Command::Put(leased),
        put("large", &"x".repeat(600)),
        put("small", "value"),
        put("replaced", "former"),
        put("other", "gone"),
        put("replaced", "latter"),
        delete("other"),
        compact(6),
    ];
    commands.extend((0..20).map(|number| put(&format!("key{}", number % 4), &format!("value{number}"))));

    for command in &commands {
        assert!(commit(keyspace, std::slice::from_ref(command))[0].result.is_ok(), "{command:?}");
    }
}

/// Modifies the first record containing `text` in a column family, bypassing the keyspace.
pub fn tamper(dir: &Path, column: &str, text: &str, change: impl FnOnce(&mut Vec<u8>, &mut Vec<u8>)) {
    let database = dir.join("db-1");
    let options = rocksdb::Options::default();
    let columns = rocksdb::DB::list_cf(&options, &database).unwrap();
    let db = rocksdb::DB::open_cf(&options, &database, &columns).unwrap();
    let column = db.cf_handle(column).unwrap();
    let has_text = |bytes: &[u8]| text.is_empty() || bytes.windows(text.len()).any(|window| window == text.as_bytes());
    let mut records = db.iterator_cf(column, rocksdb::IteratorMode::Start).map(Result::unwrap);
    let (key, value) = records.find(|(key, value)| has_text(key) || has_text(value)).unwrap();
    let mut new_key = key.to_vec();
    let mut new_value = value.to_vec();
    change(&mut new_key, &mut new_value);
    db.delete_cf(column, &key).unwrap();
    db.put_cf(column, new_key, new_value).unwrap();
    db.flush_cf(column).unwrap();
}

/// Changes a letter somewhere in a record.
fn replace(bytes: &mut [u8], from: &[u8], to: &[u8]) {
    let at = bytes.windows(from.len()).position(|window| window == from).unwrap();
    bytes[at..at + to.len()].copy_from_slice(to);
}

type Change = fn(&mut Vec<u8>, &mut Vec<u8>);

#[test]
fn any_change_is_named_and_lies_in_one_range() {
    let changes: [(&str, &str, Change, &str); 11] = [
        // A live value older than the compaction that is stored nowhere else.
        ("by_revision", "large", |_, value| *value.last_mut().unwrap() ^= 1, "history"),
        // Others as old: one that lives, and two that have been replaced and deleted since.
        ("by_revision", "small", |_, value| *value.last_mut().unwrap() ^= 1, "history"),
        ("by_revision", "former", |_, value| replace(value, b"former", b"farmer"), "history"),
        ("by_revision", "gone", |key, _| key[7] = 1, "history"),
        ("by_revision", "value3", |_, value| replace(value, b"value3", b"valve3"), "history"),
        ("current", "key1", |_, value| *value.last_mut().unwrap() ^= 1, "keys"),
        ("waypoints", "other", |_, value| value[0] ^= 1, "waypoints"),
        ("leases", "", |_, value| value[0] ^= 1, "leases"),
        ("lease_keys", "leased", |key, _| key[7] = 8, "keys of leases"),
        ("meta", "auth/role", |_, value| replace(value, b"secret", b"public"), "users and roles"),
        ("meta", "record/", |_, value| replace(value, b"3.7", b"3.6"), "cluster records"),
    ];

    for (column, text, change, named) in changes {
        let dirs = tempfile::tempdir().unwrap();
        let sound = open(&dirs.path().join("sound"));
        let dir = dirs.path().join("changed");
        fill(&sound);
        let changed = open(&dir);
        fill(&changed);
        assert_eq!(everything(&changed), everything(&sound));

        drop(changed);
        verify(&dir).unwrap();
        tamper(&dir, column, text, change);
        let changed = open(&dir);
        assert_eq!(everything(&changed).differing(&everything(&sound)), [named]);

        let pieces = in_pieces(&sound);
        let differs = |hash_range: &&HashRange| sums(&changed, hash_range) != sums(&sound, hash_range);
        assert!(pieces.len() > 5, "{pieces:?}");
        assert_eq!(pieces.iter().filter(differs).count(), 1, "{named}");
    }
}

#[test]
fn command_that_reads_a_corrupt_value_changes_the_digest() {
    let dirs = tempfile::tempdir().unwrap();
    let sound = open(&dirs.path().join("sound"));
    let dir = dirs.path().join("changed");
    fill(&sound);
    let changed = open(&dir);
    fill(&changed);
    drop(changed);
    tamper(&dir, "current", "key1", |_, value| *value.last_mut().unwrap() ^= 1);
    let changed = open(&dir);
    let now = |keyspace: &Keyspace| keyspace.digest_at(keyspace.view().current_revision()).unwrap();
    assert_eq!(now(&changed), now(&sound), "nobody has read it yet");
    for keyspace in [&sound, &changed] {
        commit(keyspace, &[put("key1", "new")]);
    }
    assert_ne!(now(&changed), now(&sound));
}

#[test]
fn key_attached_to_the_wrong_lease_is_found_offline() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    fill(&keyspace);
    drop(keyspace);
    tamper(dir.path(), "lease_keys", "leased", |key, _| key[7] = 8);
    let refused = verify(dir.path()).unwrap_err().to_string();
    assert!(refused.contains("the lease index does not match"), "{refused}");
}

#[test]
fn marked_commit_is_taken_once_and_does_not_change() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    commit(&keyspace, &[put("a", "1")]);
    assert!(keyspace.take_marked().is_none());
    keyspace.mark();
    let expected = everything(&keyspace);
    commit(&keyspace, &[put("a", "2")]);
    assert_ne!(everything(&keyspace), expected);
    let marked = keyspace.take_marked().unwrap();
    assert_eq!(marked.range_hashes(&HashRange::default(), || {}).unwrap(), expected);
    assert!(keyspace.take_marked().is_none());
}

#[test]
fn hashes_ignore_differing_names_of_initial_members() {
    let dirs = tempfile::tempdir().unwrap();
    let sums = ["a, m1.example, m2.example", "m0.example, b, m2.example"].map(|membership| {
        let keyspace = open(&dirs.path().join(membership));
        keyspace.commit(at(1), Some(membership.as_bytes()), &[]).unwrap();
        commit(&keyspace, &[put("key", "value")]);
        everything(&keyspace)
    });
    assert_eq!(sums[0], sums[1]);
}

#[test]
fn ranges_are_short_for_long_keys_unless_they_share_a_prefix() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    let long = "x".repeat(2_000);
    for number in 0..6 {
        commit(&keyspace, &[put(&format!("{number}/{long}"), ""), put(&format!("same/{long}/{number}"), "")]);
    }
    // One each for five of the first and for all of the others, one for each of twelve changes, and what comes before.
    let pieces = in_pieces(&keyspace).len();
    assert!((19..=20).contains(&pieces), "{pieces}");
}

#[test]
fn versions_awaiting_removal_are_not_hashed() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    // As many as have no waypoint.
    commit(&keyspace, &vec![put("key", &"x".repeat(300)); 31]);
    commit(&keyspace, &[compact(31)]);
    let before = in_pieces(&keyspace);
    while keyspace.compact_step_pausing(|| {}).unwrap() != CompactionStep::Done {}
    assert_eq!(keyspace.removed_versions(), 29);
    assert_eq!(before, in_pieces(&keyspace));
}

#[test]
fn ranges_are_short_where_old_versions_are_looked_up() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    commit(&keyspace, &(0..100).map(|key| put(&key.to_string(), "value")).collect::<Vec<_>>());
    let is_all = || keyspace.view().hash_range(ScanCursor::default(), 100_000, || {}).unwrap().to.is_none();
    assert!(is_all());
    commit(&keyspace, &[compact(101)]);
    assert!(!is_all());
}
