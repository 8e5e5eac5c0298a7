//! A corrupt directory is rejected with the file named, and is never reset to empty.

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use xebec_store_core::{KeyRange, ReadView, ViewError};
use xebec_store_disk::{DiskError, Keyspace, Options};

use crate::commands::{commit, open, put};

/// Keys of a filled keyspace, and how often each is put.
const KEYS: usize = 200;
const ROUNDS: usize = 3;

/// More than a block has: RocksDB ends one at 4 KiB.
const BLOCK_BYTES_MAX: u64 = 8 * 1024;

/// Bytes of a table verified per step after startup.
const READ_BYTES: usize = 1_000;

/// The last bytes of a table, which say where the rest is.
const FOOTER_BYTES: usize = 53;

/// No background compactions while a test inspects or copies tables.
fn still() -> Options {
    Options { compacts_inline: true, ..Options::default() }
}

/// As if the directory were too large to verify at startup.
fn large() -> Options {
    Options { verify_bytes_max: 0, ..still() }
}

/// What a round puts to a key.
fn text(round: usize, index: usize) -> String {
    format!("{round}{index}").repeat(40)
}

/// A keyspace with several tables per column family, closed.
fn filled(dir: &Path) {
    let keyspace = open(dir);
    for round in 0..ROUNDS {
        let commands: Vec<_> = (0..KEYS).map(|index| put(&format!("key{index}"), &text(round, index))).collect();
        commit(&keyspace, &commands);
        keyspace.make_durable().unwrap();
    }
}

fn refused(dir: &Path) -> (PathBuf, Option<u64>, String) {
    match Keyspace::open(dir, still()) {
        Ok(_) => panic!("a damaged keyspace was opened"),
        Err(DiskError::Corrupt { file, offset, reason }) => (file, offset, reason),
        Err(other) => panic!("not named as damage: {other:?}"),
    }
}

fn files(dir: &Path, matches: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let mut found: Vec<_> = fs::read_dir(dir.join("db-1"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| matches(path.file_name().unwrap().to_str().unwrap()))
        .collect();
    found.sort();
    assert!(!found.is_empty());
    found
}

fn tables(dir: &Path) -> Vec<PathBuf> {
    files(dir, |name| name.ends_with(".sst"))
}

fn manifest(dir: &Path) -> PathBuf {
    let name = fs::read_to_string(dir.join("db-1/CURRENT")).unwrap();
    dir.join("db-1").join(name.trim_end())
}

fn flip(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[offset] ^= 0x40;
    fs::write(path, bytes).unwrap();
}

fn truncate(path: &Path, bytes: u64) {
    fs::OpenOptions::new().write(true).open(path).unwrap().set_len(bytes).unwrap();
}

fn size(path: &Path) -> usize {
    usize::try_from(fs::metadata(path).unwrap().len()).unwrap()
}

/// The offset of a new table's properties. RocksDB reports the location of all earlier blocks (data, filters, indexes).
/// It parses the properties before verifying their checksum, and may then not even name the table.
fn properties_at(table: &[u8]) -> usize {
    // The first one's name, behind three lengths of a byte each.
    let name = b"rocksdb.";
    table.windows(name.len()).position(|window| window == name).unwrap() - 3
}

/// Whether the block that was named is the one with this byte.
fn is_located(named: Option<u64>, offset: usize) -> bool {
    named.is_some_and(|begin| (begin..begin + BLOCK_BYTES_MAX).contains(&(offset as u64)))
}

/// Fills a directory, corrupts it and returns what the error named.
fn after(damage: impl FnOnce(&Path)) -> (tempfile::TempDir, PathBuf, Option<u64>, String) {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path());
    damage(dir.path());
    let (file, offset, reason) = refused(dir.path());
    // A second attempt finds the same: nothing was repaired or reset on the way.
    assert_eq!(refused(dir.path()).0, file);
    (dir, file, offset, reason)
}

#[test]
fn every_missing_table_is_named() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path());
    for table in tables(dir.path()) {
        let bytes = fs::read(&table).unwrap();
        fs::remove_file(&table).unwrap();
        assert_eq!(refused(dir.path()).0, table);
        fs::write(&table, bytes).unwrap();
    }
    open(dir.path());
}

#[test]
fn every_truncated_table_is_named() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path());
    for table in tables(dir.path()) {
        let bytes = fs::read(&table).unwrap();
        for keep in [0, bytes.len() / 2, bytes.len() - 1] {
            fs::write(&table, &bytes[..keep]).unwrap();
            let (file, offset, reason) = refused(dir.path());
            assert_eq!(offset, Some(keep as u64));
            assert_eq!(file, table, "{keep} of {}: {reason}", bytes.len());
        }
        fs::write(&table, bytes).unwrap();
    }
    open(dir.path());
}

#[test]
fn a_flipped_byte_in_a_table_is_named_with_its_offset() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path());
    for table in tables(dir.path()) {
        let bytes = fs::read(&table).unwrap();
        let properties_at = properties_at(&bytes);
        // Anywhere: data, index, filter, properties, footer.
        for offset in (0..bytes.len()).step_by(bytes.len() / 40) {
            flip(&table, offset);
            let (file, found, reason) = refused(dir.path());
            assert_eq!(file, table, "offset {offset} of {}: {reason}", bytes.len());
            assert!(offset >= properties_at || is_located(found, offset), "offset {offset}: {found:?} {reason}");
            fs::write(&table, &bytes).unwrap();
        }
    }
    open(dir.path());
}

#[test]
fn a_flipped_byte_in_a_tables_footer_is_named_with_its_offset() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path());
    let table = tables(dir.path()).remove(0);
    let footer = size(&table) - FOOTER_BYTES;
    // In the middle, where nothing is but what the checksum covers.
    flip(&table, footer + 20);
    let (file, offset, reason) = refused(dir.path());
    assert_eq!((file, offset), (table, Some(footer as u64)), "{reason}");
}

/// Above `verify_bytes_max`, tables are not verified at startup.
#[test]
fn unverified_corruption_is_reported_by_every_read_that_hits_it() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path());
    let damaged = KEYS / 2;
    let last = ROUNDS - 1;
    let value = text(last, damaged);
    // New tables are not compressed.
    let place = |table: &PathBuf| {
        let bytes = fs::read(table).unwrap();
        bytes.windows(value.len()).position(|window| window == value.as_bytes())
    };
    let (table, at) = tables(dir.path()).into_iter().find_map(|table| place(&table).map(|at| (table, at))).unwrap();
    let offset = at + value.len() / 2;
    flip(&table, offset);

    let keyspace = Keyspace::open(dir.path(), large()).unwrap();
    assert_eq!(keyspace.damage(), None);
    let view = keyspace.view();
    let is_named = |error: &ViewError| match error.0.downcast_ref::<DiskError>() {
        Some(DiskError::Corrupt { file, offset: found, .. }) => *file == table && is_located(*found, offset),
        _ => false,
    };
    let mut unread = Vec::new();
    for index in 0..KEYS {
        match view.get(format!("key{index}").as_bytes(), view.current_revision()) {
            Ok(found) => assert_eq!(found.unwrap().value, text(last, index)),
            Err(error) => {
                assert!(is_named(&error), "key{index}: {error:?}");
                unread.push(index);
            }
        }
    }
    // All keys of one block, whose checksum covers them together, and no others.
    assert!(unread.contains(&damaged) && unread.len() < KEYS / 2, "{unread:?}");
    // A list fails too, instead of omitting them or returning older versions.
    let listed = view.scan(&KeyRange::all(), view.current_revision(), &mut |_| ControlFlow::Continue(()));
    assert!(is_named(&listed.unwrap_err()));
    // The keyspace reports the corruption until it is closed.
    assert!(keyspace.damage().is_some_and(|damage| damage.contains(table.to_str().unwrap())));
    drop((view, keyspace));
    assert_eq!(Keyspace::open(dir.path(), large()).unwrap().damage(), None);
}

#[test]
fn unread_corruption_is_found_by_background_verification() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path());
    assert!(open(dir.path()).unverified().is_none(), "everything was read at the start");

    // Which tables are damaged; each is read in several parts.
    let read_through = |keyspace: &Keyspace| {
        let mut unverified = keyspace.unverified().unwrap();
        let mut found = Vec::new();
        loop {
            match unverified.read_on(READ_BYTES) {
                Ok(true) => {}
                Ok(false) => return found,
                Err(DiskError::Corrupt { file, .. }) => found.push(file),
                Err(other) => panic!("not named as damage: {other:?}"),
            }
        }
    };

    let keyspace = Keyspace::open(dir.path(), large()).unwrap();
    assert_eq!((read_through(&keyspace), keyspace.damage()), (Vec::new(), None));
    drop(keyspace);

    // The largest has values in its middle, which nobody needs to open it.
    let table = tables(dir.path()).into_iter().max_by_key(|table| size(table)).unwrap();
    flip(&table, size(&table) / 2);

    let keyspace = Keyspace::open(dir.path(), large()).unwrap();
    assert_eq!(keyspace.damage(), None);
    assert_eq!(read_through(&keyspace), std::slice::from_ref(&table));
    assert!(keyspace.damage().is_some_and(|damage| damage.contains(table.to_str().unwrap())));
}

#[test]
fn a_flipped_byte_in_the_manifest_is_named_with_its_offset() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path());
    let path = manifest(dir.path());
    let bytes = fs::read(&path).unwrap();
    for offset in (0..bytes.len()).step_by(37) {
        flip(&path, offset);
        let (file, found, reason) = refused(dir.path());
        assert_eq!(file, path, "{offset}: {reason}");
        assert!(found.is_some_and(|found| found <= offset as u64), "{offset}: {found:?}");
        fs::write(&path, &bytes).unwrap();
    }
    open(dir.path());
}

#[test]
fn truncated_manifest_is_rejected_and_not_treated_as_older_state() {
    for part in [0, 1, 2, 3] {
        let (_dir, file, offset, _) = after(|dir| {
            let path = manifest(dir);
            truncate(&path, (size(&path) * part / 4) as u64);
        });
        assert!(file.file_name().unwrap().to_str().unwrap().starts_with("MANIFEST-"));
        assert!(offset.is_some());
    }
}

#[test]
fn missing_files_are_named() {
    for name in ["KEYSPACE", "db-1/CURRENT"] {
        let (dir, file, _, _) = after(|dir| fs::remove_file(dir.join(name)).unwrap());
        assert_eq!(file, dir.path().join(name));
    }
    let (_dir, file, _, _) = after(|dir| fs::remove_file(manifest(dir)).unwrap());
    assert!(file.file_name().unwrap().to_str().unwrap().starts_with("MANIFEST-"));
    let (dir, file, _, _) = after(|dir| fs::remove_dir_all(dir.join("db-1")).unwrap());
    assert_eq!(file, dir.path().join("db-1"));
}

#[test]
fn a_flipped_byte_in_current_or_the_marker_is_named() {
    for (name, offset) in [("db-1/CURRENT", 3), ("db-1/CURRENT", 14), ("KEYSPACE", 30)] {
        let (dir, file, _, reason) = after(|dir| flip(&dir.join(name), offset));
        let is_named = file == dir.path().join(name) || reason.contains("missing");
        assert!(is_named, "{name} {offset}: {} {reason}", file.display());
    }
}

#[test]
fn keyspace_behind_its_durable_position_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let keyspace = open(dir.path());
    commit(&keyspace, &[put("a", "1")]);
    drop(keyspace);

    // An older database under a newer marker.
    let old = dir.path().join("old");
    fs::create_dir(&old).unwrap();
    for path in files(dir.path(), |_| true) {
        fs::copy(&path, old.join(path.file_name().unwrap())).unwrap();
    }

    let keyspace = open(dir.path());
    commit(&keyspace, &[put("a", "2")]);
    keyspace.make_durable().unwrap();
    drop(keyspace);

    let newer = manifest(dir.path());
    fs::remove_dir_all(dir.path().join("db-1")).unwrap();
    fs::rename(&old, dir.path().join("db-1")).unwrap();
    let (file, _, reason) = refused(dir.path());
    assert!(file.ends_with("CURRENT"), "{} {reason}", file.display());

    // Even if the manifest's name gave nothing away, the log index does.
    fs::rename(manifest(dir.path()), &newer).unwrap();
    fs::write(dir.path().join("db-1/CURRENT"), format!("{}\n", newer.file_name().unwrap().to_str().unwrap())).unwrap();
    let (_, _, reason) = refused(dir.path());
    assert!(reason.contains("durable") || reason.contains("truncated"), "{reason}");
}

/// A crash leaves live tables from background work that are not in the marker. RocksDB alone would miss a corrupt
/// filter and treat corrupt properties as missing (simulator seed 50).
#[test]
fn corruption_in_a_table_without_a_recorded_checksum_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let crashed = tempfile::tempdir().unwrap();
    let keyspace = Keyspace::open(dir.path(), still()).unwrap();
    let commands: Vec<_> = (0..200).map(|index| put(&format!("key{index}"), &"v".repeat(40))).collect();
    commit(&keyspace, &commands);

    // Flushes without recording checksums.
    keyspace.checkpoint(&dir.path().join("checkpoint")).unwrap();
    let marker = fs::read(dir.path().join("KEYSPACE")).unwrap();
    let is_known = |name: &str| marker.windows(name.len()).any(|window| window == name.as_bytes());

    fs::create_dir(crashed.path().join("db-1")).unwrap();
    fs::write(crashed.path().join("KEYSPACE"), &marker).unwrap();
    for path in files(dir.path(), |name| name != "LOCK" && !name.starts_with("LOG")) {
        fs::copy(&path, crashed.path().join("db-1").join(path.file_name().unwrap())).unwrap();
    }

    let new = files(crashed.path(), |name| name.ends_with(".sst") && !is_known(name));
    assert!(new.len() > 1, "{new:?}");

    for table in new {
        let bytes = fs::read(&table).unwrap();
        let properties_at = properties_at(&bytes);
        for offset in (0..bytes.len()).step_by((bytes.len() / 60).max(1)) {
            flip(&table, offset);
            let (file, found, reason) = refused(crashed.path());
            // For corrupt properties RocksDB names no location.
            let is_suspect = reason.contains(table.file_name().unwrap().to_str().unwrap());
            assert!(file == table || is_suspect, "offset {offset} of {}: {} {reason}", bytes.len(), file.display());
            assert!(offset >= properties_at || is_located(found, offset), "offset {offset}: {found:?} {reason}");
            fs::write(&table, &bytes).unwrap();
        }
    }
}
