//! Reading and setting keys in a snapshot file.

use std::{
    collections::BTreeMap,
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
    let (mut current, _) = find(&Database::open(path)?, |found| found == key)?;
    Ok(current.remove(key).map(|pair| pair.value.to_vec()))
}

/// The store's revision when the snapshot was taken.
pub fn revision(path: &Path) -> Result<i64> {
    let database = Database::open(path)?;
    let (_, latest) = find(&database, |_| false)?;
    Ok(latest.max(contents_of(&database)?.compacted).0)
}

/// For each prefix, the values of its keys by the rest of the key.
pub fn list<const N: usize>(path: &Path, prefixes: &[String; N]) -> Result<[BTreeMap<String, Vec<u8>>; N]> {
    let (current, _) = find(&Database::open(path)?, |key| prefixes.iter().any(|prefix| key.starts_with(prefix)))?;

    Ok(prefixes.each_ref().map(|prefix| {
        let below = current.iter().filter_map(|(key, pair)| Some((key.strip_prefix(prefix)?, pair)));
        below.map(|(name, pair)| (name.to_owned(), pair.value.to_vec())).collect()
    }))
}

/// The values of the keys that `is_wanted` accepts.
pub fn select(path: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<BTreeMap<String, Vec<u8>>> {
    let (current, _) = find(&Database::open(path)?, is_wanted)?;
    Ok(current.into_iter().map(|(key, pair)| (key, pair.value.to_vec())).collect())
}

/// For each key below `prefix`, without that: what `summarize` keeps of its current value, if anything.
pub fn summaries<T>(path: &Path, prefix: &str, summarize: impl Fn(&[u8]) -> Option<T>) -> Result<BTreeMap<String, T>> {
    let mut current = BTreeMap::new();
    read_versions(&Database::open(path)?, &mut |version| {
        if let Some(pair) = &version.kv
            && let Some(name) = pair.key.strip_prefix(prefix.as_bytes())
        {
            let name = String::from_utf8_lossy(name).into_owned();
            match summarize(&pair.value).filter(|_| !version.key.is_tombstone) {
                Some(summary) => current.insert(name, summary),
                None => current.remove(&name),
            };
        }
        Ok(())
    })?;
    Ok(current)
}

pub fn put(path: &Path, key: &str, value: Vec<u8>) -> Result<()> {
    put_all(path, BTreeMap::from([(key.to_owned(), value)]))
}

/// Replaces the file by one in which these values were written last.
pub fn put_all(path: &Path, values: BTreeMap<String, Vec<u8>>) -> Result<()> {
    if values.is_empty() {
        return Ok(());
    }

    let database = Database::open(path)?;
    let contents = contents_of(&database)?;
    let (current, latest) = find(&database, |key| values.contains_key(key))?;

    let mut revision = latest.max(contents.compacted);
    let mut added = Vec::new();
    for (key, value) in values {
        revision = Revision(revision.0 + 1);
        let before = current.get(&key);
        let pair = KeyValue {
            key: key.into(),
            value: value.into(),
            create_revision: before.map_or(revision, |pair| pair.create_revision),
            mod_revision: revision,
            version: before.map_or(1, |pair| pair.version + 1),
            lease: LeaseId(0),
        };
        added.push(VersionRecord { key: BucketKey { revision, sub: 0, is_tombstone: false }, kv: Some(pair) });
    }

    let partial = path.with_added_extension("partial");
    create(&partial, &contents, &mut |visit: &mut VersionVisit<'_>| {
        read_versions(&database, visit)?;
        added.iter().try_for_each(visit)
    })?;
    Ok(fs::rename(partial, path)?)
}

/// The current versions of the wanted keys, and the revision of the snapshot's last write.
fn find(database: &Database, is_wanted: impl Fn(&str) -> bool) -> Result<(BTreeMap<String, KeyValue>, Revision)> {
    let mut current = BTreeMap::new();
    let mut latest = Revision(0);
    read_versions(database, &mut |version| {
        latest = version.key.revision;
        if let Some(pair) = &version.kv
            && let Ok(key) = str::from_utf8(&pair.key)
            && is_wanted(key)
        {
            if version.key.is_tombstone {
                current.remove(key);
            } else {
                current.insert(key.to_owned(), pair.clone());
            }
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
        let pair = find(&Database::open(&path).unwrap(), |key| key == "a").unwrap().0.remove("a").unwrap();
        assert_eq!((pair.create_revision, pair.mod_revision, pair.version), (Revision(8), Revision(10), 2));
    }
}
