//! Notification of the tables that a RocksDB compaction replaced, before they are deleted. The Rust binding has no
//! event listeners, so this uses the C API.

use std::ffi::{OsStr, c_char, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, slice};

use librocksdb_sys as ffi;
use rocksdb::AsRawPtr;

type CompactionJobInfo = ffi::rocksdb_compactionjobinfo_t;

/// Notified of tables before RocksDB deletes them.
pub trait CompactionListener: fmt::Debug + Send + Sync {
    /// A RocksDB compaction has read `table`, which still exists. It is deleted when its last reader is done, unless
    /// the compaction failed.
    ///
    /// Called on the compaction thread, which it blocks. A panic aborts the process.
    fn expect_deletion(&self, table: &Path);
}

/// Registers `listener` for every database opened with `options`.
pub(crate) fn listen(options: &mut rocksdb::Options, listener: Arc<dyn CompactionListener>) {
    let state = Box::into_raw(Box::new(listener)).cast();
    // SAFETY: `state` has the type that `merged` and `release` expect, and RocksDB calls `release` once, last. It calls
    // every function without a null check. The options own the listener from here on.
    unsafe {
        let listener = ffi::rocksdb_eventlistener_create(
            state,
            Some(release),
            Some(ignore_in_database), // a flush begins
            Some(ignore_in_database), // and ends
            Some(ignore_in_database), // a merge begins
            Some(merged),
            Some(ignore),             // a part of one begins
            Some(ignore),             // and ends
            Some(ignore_in_database), // a table is ingested
            Some(ignore_error),
            Some(ignore), // writes stall
            Some(ignore), // a write buffer is full
        );
        ffi::rocksdb_options_add_eventlistener(options.as_raw_ptr(), listener);
    }
}

/// `DBImpl::BackgroundCompaction` calls this while it still holds the version with the compaction's inputs.
unsafe extern "C" fn merged(state: *mut c_void, _: *mut ffi::rocksdb_t, info: *const CompactionJobInfo) {
    // SAFETY: `state` is from `listen`, and `info` lives until this returns.
    let (listener, read, written) = unsafe {
        (
            &*state.cast::<Arc<dyn CompactionListener>>(),
            paths(info, ffi::rocksdb_compactionjobinfo_input_files_count, ffi::rocksdb_compactionjobinfo_input_file_at),
            paths(
                info,
                ffi::rocksdb_compactionjobinfo_output_files_count,
                ffi::rocksdb_compactionjobinfo_output_file_at,
            ),
        )
    };
    // A table that was only moved to another level is in both lists.
    for table in read.into_iter().filter(|table| !written.contains(table)) {
        listener.expect_deletion(table);
    }
}

/// A compaction's input or output tables.
///
/// # Safety
/// `info` must outlive the result, and both functions must refer to the same list.
unsafe fn paths<'info>(
    info: *const CompactionJobInfo,
    count: unsafe extern "C" fn(*const CompactionJobInfo) -> usize,
    at: unsafe extern "C" fn(*const CompactionJobInfo, usize, *mut usize) -> *const c_char,
) -> Vec<&'info Path> {
    let path = |index| {
        let mut length = 0;
        // SAFETY: the index is in bounds, and `info` owns the strings.
        let bytes = unsafe {
            let start = at(info, index, &raw mut length);
            slice::from_raw_parts(start.cast::<u8>(), length)
        };
        Path::new(OsStr::from_bytes(bytes))
    };
    // SAFETY: guaranteed by the caller.
    (0..unsafe { count(info) }).map(path).collect()
}

unsafe extern "C" fn release(state: *mut c_void) {
    // SAFETY: `state` is from `listen`, and is not used again.
    drop(unsafe { Box::from_raw(state.cast::<Arc<dyn CompactionListener>>()) });
}

extern "C" fn ignore<Info>(_: *mut c_void, _: *const Info) {}

extern "C" fn ignore_in_database<Info>(_: *mut c_void, _: *mut ffi::rocksdb_t, _: *const Info) {}

extern "C" fn ignore_error(_: *mut c_void, _: u32, _: *mut ffi::rocksdb_status_ptr_t) {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::PathBuf;

    use parking_lot::Mutex;
    use xebec_store_core::{Command, Put};

    use super::*;
    use crate::testing::commit;
    use crate::{Keyspace, Options};

    /// The tables reported while they still existed.
    #[derive(Debug, Default)]
    struct Announced(Mutex<BTreeSet<PathBuf>>);

    impl CompactionListener for Announced {
        fn expect_deletion(&self, table: &Path) {
            self.0.lock().extend(table.exists().then(|| table.to_owned()));
        }
    }

    fn tables(keyspace: &Keyspace) -> BTreeSet<PathBuf> {
        let entries = keyspace.view().database().dir().read_dir().unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "sst")).collect()
    }

    #[test]
    fn listener_gets_tables_before_deletion_but_not_moved_tables() {
        let dir = tempfile::tempdir().unwrap();
        let announced = Arc::new(Announced::default());
        let options = Options { replaced_tables: Some(announced.clone()), ..Options::default() };
        let keyspace = Keyspace::open(dir.path(), options).unwrap();
        for _ in 0..3 {
            commit(&keyspace, &[Command::Put(Put { key: "again".into(), ..Put::default() })]);
            keyspace.make_durable().unwrap();
        }
        let before = tables(&keyspace);
        keyspace.reclaim();
        let after = tables(&keyspace);
        let announced_tables = announced.0.lock().clone();
        assert!(!before.is_subset(&after), "some are deleted");
        assert!(before.difference(&after).all(|table| announced_tables.contains(table)));
        assert!(announced_tables.is_disjoint(&after), "{announced_tables:?}");

        drop(keyspace);
        assert_eq!(Arc::strong_count(&announced), 1, "RocksDB has let go of it");
    }
}
