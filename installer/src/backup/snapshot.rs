//! Reading and setting one key in a snapshot file.

use std::{
    fs::{self, File},
    io::{BufWriter, Write as _},
    path::Path,
};

use anyhow::Result;
use xebec_store_core::{KeyValue, LeaseId, Revision};
use xebec_store_snapshot::{
    BucketKey, Contents, Database, SnapshotError, Summed, VersionRecord, VersionSource, VersionVisit, contents_of,
    measure, read_versions, write,
};

pub fn get(path: &Path, key: &str) -> Result<Option<Vec<u8>>> {
    let (current, _) = find(&Database::open(path)?, key)?;
    Ok(current.map(|pair| pair.value.to_vec()))
}

/// Replaces the file by one in which the value was written last.
pub fn put(path: &Path, key: &str, value: Vec<u8>) -> Result<()> {
    let database = Database::open(path)?;
    let contents = contents_of(&database)?;
    let (current, latest) = find(&database, key)?;

    let revision = Revision(latest.max(contents.compacted).0 + 1);
    let pair = KeyValue {
        key: key.to_owned().into(),
        value: value.into(),
        create_revision: current.as_ref().map_or(revision, |pair| pair.create_revision),
        mod_revision: revision,
        version: current.map_or(1, |pair| pair.version + 1),
        lease: LeaseId(0),
    };
    let added = VersionRecord { key: BucketKey { revision, sub: 0, is_tombstone: false }, kv: Some(pair) };

    let partial = path.with_added_extension("partial");
    create(&partial, &contents, &mut |visit: &mut VersionVisit<'_>| {
        read_versions(&database, visit)?;
        visit(&added)
    })?;
    Ok(fs::rename(partial, path)?)
}

/// The key's current version, and the revision of the snapshot's last write.
fn find(database: &Database, key: &str) -> Result<(Option<KeyValue>, Revision)> {
    let mut current = None;
    let mut latest = Revision(0);
    read_versions(database, &mut |version| {
        latest = version.key.revision;
        if let Some(pair) = &version.kv
            && pair.key == key.as_bytes()
        {
            current = (!version.key.is_tombstone).then(|| pair.clone());
        }
        Ok(())
    })?;
    Ok((current, latest))
}

/// The file is not synced: a restore that is interrupted unpacks its archive again.
pub(super) fn create(path: &Path, contents: &Contents, versions: &mut VersionSource<'_>) -> Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    let mut sum = Summed::default();

    let layout = measure(contents, versions)?;
    write(layout, contents, versions, &mut |page| {
        sum.update(page);
        file.write_all(page).map_err(SnapshotError::io(path))
    })?;
    file.write_all(&sum.finish())?;
    Ok(file.flush()?)
}

#[cfg(test)]
mod tests {
    use xebec_store_snapshot::SnapshotFile;

    use super::*;

    #[test]
    fn a_put_follows_every_revision_and_keeps_the_other_keys() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("snapshot.db");
        let contents = Contents { compacted: Revision(7), cleaned: Revision(7), ..Contents::default() };
        create(&path, &contents, &mut |_| Ok(())).unwrap();

        for (key, value) in [("a", "1"), ("b", "2"), ("a", "3")] {
            put(&path, key, value.into()).unwrap();
        }

        SnapshotFile::verify(&path, false).unwrap();
        assert_eq!(["a", "b", "c"].map(|key| get(&path, key).unwrap()), [Some("3".into()), Some("2".into()), None]);
        let pair = find(&Database::open(&path).unwrap(), "a").unwrap().0.unwrap();
        assert_eq!((pair.create_revision, pair.mod_revision, pair.version), (Revision(8), Revision(10), 2));
    }
}
