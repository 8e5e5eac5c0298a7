//! From a master's journal to a restored snapshot, compared with a model of the store.

use std::{
    collections::BTreeMap,
    fs,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Result;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tempfile::TempDir;
use xebec_installer_core::journal_files::{Name, Retention};
use xebec_journal_core::{Action, Block, Entry, Record, Values};
use xebec_journal_disk::{Limits, Writer};
use xebec_pki::{KeyKind, Phase};
use xebec_store_core::Revision;
use xebec_store_snapshot::SnapshotFile;

use super::{replay::Replayed, shared_state::SharedState, source::journal_dir, *};
use crate::{
    backup::{
        archive::{Contents, Origin},
        directory::Directory,
        fake_s3::{FakeS3, Policy},
        snapshot,
    },
    machine::{Machine, keys::Keys, records::KEYRING_KEY},
    testing,
};

const STORE_ID: u64 = 7;
const PREFIX: &str = "/registry/configmaps/ns/";

/// Values by name.
type Objects = BTreeMap<String, Vec<u8>>;

/// Each revision is written at the second of its number.
fn at(revision: i64) -> Timestamp {
    Timestamp::from_second(revision).unwrap()
}

fn base(revision: i64) -> Option<Base> {
    Some(Base { store_id: STORE_ID, revision, taken: at(revision), bytes: 0 })
}

async fn no_store(_: RangeInclusive<i64>) -> Option<StoreView> {
    None
}

struct Master {
    dir: TempDir,
    machine: Machine,
    keys: Keys,
    directory: Place,
}

impl Master {
    fn new() -> Self {
        let (dir, machine) = testing::machine("backup: {directory: DIR/backups}");
        let keys = Keys::load_or_create(&machine).unwrap();
        let directory = Place::directory(&machine.config.backup.directory, &keys);
        Self { dir, machine, keys, directory }
    }

    fn shipper<'a>(&'a self, place: &'a Place) -> Shipper<'a> {
        Shipper::new(&self.machine, &self.keys, place, STORE_ID)
    }

    /// The files in the directory, in order.
    async fn files(&self) -> Vec<Name> {
        let mut names = self.directory.list(None).await.unwrap();
        names.sort_by_key(|name| (name.first_revision, name.last_revision));
        names
    }

    async fn ranges(&self) -> Vec<(i64, i64)> {
        self.files().await.iter().map(|name| (name.first_revision, name.last_revision)).collect()
    }

    fn path(&self, name: &Name) -> PathBuf {
        Path::new(&self.directory.location()).join(name.to_string())
    }

    fn snapshot(&self) -> PathBuf {
        self.dir.path().join("snapshot.db")
    }

    /// Leaves the snapshot of an archive of `revision`.
    fn unpack(&self, store: &Store, revision: i64) -> Contents {
        let objects = &store.states[&revision];
        let compacted = Revision(revision - objects.len() as i64);
        let empty = xebec_store_snapshot::Contents { compacted, ..Default::default() };
        snapshot::create(&self.snapshot(), &empty, &mut |_| Ok(())).unwrap();
        let values = objects.iter().map(|(name, value)| (format!("{PREFIX}{name}"), value.clone()));
        snapshot::put_all(&self.snapshot(), values.collect()).unwrap();

        let mut contents = Contents::of(&self.machine).unwrap();
        contents.manifest.store = Some(Origin { id: STORE_ID, saved: at(revision) });
        contents
    }

    async fn replay(&self, place: &Place, contents: &mut Contents, target: Target) -> Result<Replayed> {
        Replay { place, identity: None, snapshot: &self.snapshot() }.run(target, &self.machine, contents).await
    }

    /// Restores an archive of `revision` from the directory.
    async fn restore(&self, store: &Store, revision: i64, target: Target) -> Result<Replayed> {
        self.replay(&self.directory, &mut self.unpack(store, revision), target).await
    }

    fn restored(&self) -> Objects {
        SnapshotFile::verify(&self.snapshot(), false).unwrap();
        let [objects] = snapshot::list(&self.snapshot(), &[PREFIX.to_owned()]).unwrap();
        objects
    }
}

/// A model of the store, with a master's journal of it.
struct Store {
    journal: Writer,
    revision: i64,
    recorded: i64,
    unrecorded: Vec<Record>,
    states: BTreeMap<i64, Objects>,
}

impl Store {
    /// Empty, at revision 1.
    fn new(master: &Master) -> Self {
        let limits = Limits { age_max: Duration::MAX, bytes_max: u64::MAX, reserve_bytes: 0 };
        let journal = Writer::open(&journal_dir(&master.machine), STORE_ID, limits).unwrap();
        Self { journal, revision: 1, recorded: 1, unrecorded: Vec::new(), states: [(1, Objects::new())].into() }
    }

    /// One transaction. It deletes the objects whose flag is false, and without any it is a Lease's renewal.
    fn commit(&mut self, writes: &[(&str, bool)]) {
        let mut objects = self.states[&self.revision].clone();
        self.revision += 1;
        let revision = self.revision;

        for &(name, is_put) in writes {
            let after = is_put.then(|| format!("{name} at {revision}").into_bytes());
            let before = objects.remove(name);
            objects.extend(after.clone().map(|value| (name.to_owned(), value)));

            let action = match (&before, &after) {
                (None, None) => continue,
                (None, Some(_)) => Action::Create,
                (Some(_), Some(_)) => Action::Update,
                (Some(_), None) => Action::Delete,
            };
            let values = Values { before: before.map(Into::into), after: after.map(Into::into) };
            self.unrecorded.push(Record { entry: self.entry(name, action), values });
        }
        self.states.insert(revision, objects);
    }

    fn entry(&self, name: &str, action: Action) -> Entry {
        let (revision, key) = (self.revision, format!("{PREFIX}{name}"));
        Entry { revision, time: at(revision), key, action, previous_revision: 0, author: None, is_purged: false }
    }

    fn record(&mut self) {
        let revisions = self.recorded + 1..=self.revision;
        for block in Block::encode_all(STORE_ID, revisions, at(self.revision), &self.unrecorded) {
            self.journal.append(&block.unwrap()).unwrap();
        }
        self.skip();
    }

    /// Leaves the revisions since the last block out of the journal.
    fn skip(&mut self) {
        self.unrecorded.clear();
        self.recorded = self.revision;
    }

    /// Writes one object, and records that.
    fn put(&mut self, name: &str) {
        self.commit(&[(name, true)]);
        self.record();
    }
}

/// Revisions 2, 3 and 4 each write one object, and each has a file.
async fn three_files(master: &Master) -> Store {
    let mut store = Store::new(master);
    let mut shipper = master.shipper(&master.directory);
    for name in ["a", "b", "c"] {
        store.put(name);
        assert_eq!(shipper.round(base(1), no_store).await.unwrap(), Round::Done);
    }
    store
}

#[tokio::test]
async fn a_restore_at_any_moment_has_exactly_the_objects_of_that_moment() {
    let master = Master::new();
    let mut store = Store::new(&master);
    let mut shipper = master.shipper(&master.directory);
    let mut rng = StdRng::seed_from_u64(1);

    for round in 0..12 {
        for _ in 0..3 {
            let mut writes = ["a", "b", "c", "d"].map(|name| (name, rng.random_bool(0.6))).to_vec();
            writes.retain(|_| rng.random_bool(0.4));
            store.commit(&writes);
        }
        store.put("e");
        shipper.round(base(1), no_store).await.unwrap();

        // Merged files and restarts make the ranges overlap.
        match round {
            3 => shipper.end_run().await,
            6 | 9 => shipper = master.shipper(&master.directory),
            _ => {}
        }
    }

    for archived in [1, 11] {
        for moment in archived..=store.revision {
            let replayed = master.restore(&store, archived, Target::Time(at(moment))).await.unwrap();
            assert_eq!(master.restored(), store.states[&moment], "from {archived} to {moment}");
            assert_eq!((replayed.time, replayed.warnings.len()), (at(moment), 0));
        }
    }
}

#[tokio::test]
async fn an_idle_cluster_writes_no_file_and_its_recovery_point_moves_on() {
    let master = Master::new();
    let mut store = Store::new(&master);
    let mut shipper = master.shipper(&master.directory);
    store.put("a");
    assert_eq!(shipper.round(None, no_store).await.unwrap(), Round::NeedsArchive(0));
    shipper.round(base(1), no_store).await.unwrap();

    store.commit(&[]);
    store.record();
    shipper.round(base(1), no_store).await.unwrap();
    assert_eq!(shipper.until(), Some(at(3)));

    for (revision, attributed, second, until, case) in [
        (4, 2, 10, 10, "a renewal that the journal has yet to note"),
        (4, 4, 20, 10, "a change that the journal lacks"),
        (4, 2, 40, 10, "a journal that has stalled"),
        (3, 2, 50, 50, "no write at all"),
    ] {
        let view = Some(StoreView { revision, attributed, time: at(second), shared_changed: 0, shared: None });
        shipper.round(base(1), async move |_| view).await.unwrap();
        assert_eq!(shipper.until(), Some(at(until)), "{case}");
    }
    assert_eq!(master.ranges().await, [(2, 2)]);

    store.put("b");
    shipper.round(base(1), no_store).await.unwrap();
    assert_eq!(master.ranges().await, [(2, 2), (3, 4)]);
}

#[tokio::test]
async fn a_run_becomes_one_file_that_no_listing_takes_for_an_archive() {
    let master = Master::new();
    let mut store = Store::new(&master);
    let mut shipper = master.shipper(&master.directory);
    for name in ["a", "b", "c"] {
        store.put(name);
        shipper.round(base(1), no_store).await.unwrap();
    }

    shipper.end_run().await;
    let retention = Retention { master: "m1".into(), members: Default::default(), archives: Vec::new(), retain: 1 };
    master.directory.expire(&retention).await.unwrap();
    assert_eq!(master.ranges().await, [(2, 4)]);
    assert_eq!(Directory::of(&master.machine).list().await.unwrap(), []);

    store.put("d");
    master.shipper(&master.directory).round(None, no_store).await.unwrap();
    assert_eq!(master.ranges().await, [(2, 4), (5, 5)], "a restart goes on from the saved cursor");
}

#[tokio::test]
async fn what_a_place_has_refused_is_copied_when_it_returns() {
    let master = Master::new();
    let mut store = Store::new(&master);
    let mut shipper = master.shipper(&master.directory);
    let backups = &master.machine.config.backup.directory;

    fs::write(backups, "no directory").unwrap();
    store.put("a");
    shipper.round(base(1), no_store).await.unwrap_err();
    assert_eq!(shipper.until(), Some(at(1)));

    fs::remove_file(backups).unwrap();
    store.put("b");
    let huge = base(1).map(|base| Base { bytes: u64::MAX, ..base });
    let error = shipper.round(huge, no_store).await.unwrap_err();
    assert!(format!("{error:#}").contains("nearly full"), "{error:#}");

    shipper.round(base(1), no_store).await.unwrap();
    assert_eq!(master.ranges().await, [(2, 3)]);
}

#[tokio::test]
async fn a_gap_asks_for_an_archive_and_no_restore_crosses_it() {
    let master = Master::new();
    let mut store = three_files(&master).await;
    let mut shipper = master.shipper(&master.directory);
    store.commit(&[("lost", true)]);
    store.skip();
    store.put("d");

    assert_eq!(shipper.round(base(1), no_store).await.unwrap(), Round::More);
    assert_eq!(shipper.round(base(1), no_store).await.unwrap(), Round::NeedsArchive(5));
    assert_eq!(shipper.round(base(5), no_store).await.unwrap(), Round::Done);

    let error = master.restore(&store, 1, Target::Time(at(6))).await.unwrap_err();
    assert!(error.to_string().contains("the revisions 5 to 5 were not recorded"), "{error}");

    let replayed = master.restore(&store, 1, Target::Latest).await.unwrap();
    assert_eq!((replayed.time, master.restored()), (at(4), store.states[&4].clone()));
    assert!(replayed.warnings[0].contains("the journal stops at 1970-01-01T00:00:04"), "{replayed:?}");

    master.restore(&store, 5, Target::Latest).await.unwrap();
    assert_eq!(master.restored(), store.states[&6]);
}

#[tokio::test]
async fn a_damaged_or_missing_file_is_named_unless_another_master_has_its_revisions() {
    let master = Master::new();
    let store = three_files(&master).await;
    let names = master.files().await;
    let sound = fs::read(master.path(&names[1])).unwrap();
    let refusal = async || master.restore(&store, 1, Target::Time(at(4))).await.unwrap_err().to_string();

    fs::remove_file(master.path(&names[1])).unwrap();
    let text = refusal().await;
    assert!(text.contains(&format!("missing between {} and {}", names[0], names[2])), "{text}");

    fs::write(master.path(&names[1]), &sound[..sound.len() - 1]).unwrap();
    let text = refusal().await;
    assert!(text.contains(&format!("{} cannot be used (it is damaged)", names[1])), "{text}");

    let of_m2 = Name { master: "m2".into(), until: at(0), ..names[1].clone() };
    fs::write(master.path(&of_m2), sound).unwrap();
    let replayed = master.restore(&store, 1, Target::Latest).await.unwrap();
    assert_eq!((master.restored(), replayed.warnings.len()), (store.states[&4].clone(), 0));
}

#[tokio::test]
async fn a_time_that_the_backup_cannot_prove_is_refused() {
    let master = Master::new();
    let store = three_files(&master).await;
    for (second, expected) in [(2, "restores no time before"), (9, "pass --at latest")] {
        let error = master.restore(&store, 3, Target::Time(at(second))).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    assert_eq!(master.restore(&store, 4, Target::Latest).await.unwrap().time, at(4));

    let mut of_release_0_4 = Contents::of(&master.machine).unwrap();
    let error = master.replay(&master.directory, &mut of_release_0_4, Target::Latest).await.unwrap_err();
    assert!(error.to_string().contains("restore it without --at"), "{error}");

    fs::remove_dir_all(master.directory.location()).unwrap();
    let error = master.restore(&store, 1, Target::Latest).await.unwrap_err();
    assert!(error.to_string().contains("copy that folder along"), "{error}");
}

#[tokio::test]
async fn a_plain_restore_says_how_far_the_journal_goes_on() {
    let master = Master::new();
    let store = three_files(&master).await;
    let snapshot = master.snapshot();
    let replay = Replay { place: &master.directory, identity: None, snapshot: &snapshot };

    let hint = replay.hint(&master.unpack(&store, 2)).await.unwrap();
    assert!(hint.contains("until 1970-01-01T00:00:04Z; pass --at latest"), "{hint}");
    assert_eq!(replay.hint(&master.unpack(&store, 4)).await, None);
}

#[tokio::test]
async fn an_object_whose_value_was_purged_is_named() {
    let master = Master::new();
    let mut store = Store::new(&master);
    store.put("a");
    store.put("a");
    store.commit(&[]);
    let entry = store.entry("a", Action::Purge);
    store.unrecorded.push(Record { entry, values: Values::default() });
    store.put("a");
    master.shipper(&master.directory).round(base(2), no_store).await.unwrap();

    let replayed = master.restore(&store, 2, Target::Time(at(4))).await.unwrap();
    assert!(replayed.warnings[0].ends_with("older or missing: /registry/configmaps/ns/a"), "{replayed:?}");
    assert_eq!(master.restored(), store.states[&2]);

    let replayed = master.restore(&store, 2, Target::Latest).await.unwrap();
    assert_eq!((master.restored(), replayed.warnings.len()), (store.states[&5].clone(), 0));
}

#[tokio::test]
async fn a_restore_has_the_keys_of_its_moment() {
    let master = Master::new();
    let mut store = three_files(&master).await;
    let mut rotated = master.keys.shared.clone();
    rotated.generation += 1;
    rotated.keyring.advance(KeyKind::Encryption, Phase::Trust, 2).unwrap();
    let sealed = master.keys.seal(&rotated).unwrap();

    // The keyring is written at revision 5.
    store.commit(&[]);
    store.put("d");
    let values = [(KEYRING_KEY.to_owned(), STANDARD.encode(&sealed))].into();
    let shared = Some(SharedState { revision: 5, seen: at(6), values });
    let view = Some(StoreView { revision: 6, attributed: 6, time: at(6), shared_changed: 5, shared });
    master.shipper(&master.directory).round(base(1), async move |_| view).await.unwrap();

    for (moment, expected, stored) in [(4, &master.keys.shared, None), (6, &rotated, Some(sealed))] {
        let mut contents = master.unpack(&store, 1);
        master.replay(&master.directory, &mut contents, Target::Time(at(moment))).await.unwrap();

        assert_eq!(contents.keys.shared.keyring.encryption_config(), expected.keyring.encryption_config());
        assert_eq!(snapshot::get(&master.snapshot(), KEYRING_KEY).unwrap(), stored);
        assert_eq!(master.restored(), store.states[&moment]);
    }
}

/// The store at `revision`, with a keyring that was written at `changed`.
fn view_with_keyring(master: &Master, revision: i64, changed: i64) -> Option<StoreView> {
    let values = [(KEYRING_KEY.to_owned(), STANDARD.encode(master.keys.seal(&master.keys.shared).unwrap()))].into();
    let shared = Some(SharedState { revision: changed, seen: at(revision), values });
    Some(StoreView { revision, attributed: revision, time: at(revision), shared_changed: changed, shared })
}

#[tokio::test]
async fn a_shared_state_that_the_chain_lacks_is_taken_from_another_file_or_named() {
    let master = Master::new();
    let mut store = Store::new(&master);
    // Both begin at the archive. The second is down while the keyring is written at the revisions 2 and 5.
    let [mut running, mut returning] = [(); 2].map(|()| master.shipper(&master.directory));
    for (shipper, changed) in [(&mut running, 2), (&mut returning, 5)] {
        store.commit(&[]);
        store.put("a");
        store.put("b");
        let view = view_with_keyring(&master, store.revision, changed);
        shipper.round(base(1), async move |_| view).await.unwrap();
    }
    assert_eq!(master.ranges().await, [(2, 4), (2, 7)]);

    let replayed = master.restore(&store, 1, Target::Time(at(3))).await.unwrap();
    assert!(replayed.warnings.is_empty(), "{replayed:?}");
    assert!(snapshot::get(&master.snapshot(), KEYRING_KEY).unwrap().is_some());

    fs::remove_file(master.path(&master.files().await[0])).unwrap();
    let replayed = master.restore(&store, 1, Target::Time(at(3))).await.unwrap();
    assert!(replayed.warnings[0].contains("may be restored as they were earlier"), "{replayed:?}");
}

#[tokio::test]
async fn a_change_of_another_history_is_refused() {
    // Revision 3 writes the object. An archive of that revision has it, and one of revision 1 gets it from the journal.
    for (archived, previous_revision, is_refused) in [(1, 3, false), (3, 3, false), (1, 2, true), (3, 2, true)] {
        let master = Master::new();
        let mut store = Store::new(&master);
        store.commit(&[]);
        store.put("a");
        store.commit(&[("a", true)]);
        store.unrecorded[0].entry.previous_revision = previous_revision;
        store.record();
        master.shipper(&master.directory).round(base(1), no_store).await.unwrap();

        let replayed = master.restore(&store, archived, Target::Latest).await;
        let names_it = replayed.err().map(|error| error.to_string().contains(&format!("two histories of {PREFIX}a")));
        assert_eq!(names_it, is_refused.then_some(true), "from {archived}, after {previous_revision}");
    }
}

#[tokio::test]
async fn a_clock_that_was_ahead_is_named_with_the_time_that_is_reached() {
    let master = Master::new();
    let mut store = Store::new(&master);
    store.put("a");
    store.commit(&[("ahead", true)]);
    store.unrecorded[0].entry.time = at(100);
    store.put("b");
    master.shipper(&master.directory).round(base(1), no_store).await.unwrap();

    let replayed = master.restore(&store, 1, Target::Time(at(50))).await.unwrap();
    assert_eq!((replayed.time, master.restored()), (at(4), store.states[&2].clone()));
    assert!(replayed.warnings[0].contains("clocks differed"), "{replayed:?}");
}

#[tokio::test]
async fn the_journal_of_a_later_store_is_named() {
    let master = Master::new();
    let store = three_files(&master).await;
    let first = master.files().await.remove(0);

    for (second, is_named) in [(1, false), (9, true)] {
        fs::write(master.path(&Name { store_id: STORE_ID + 1, until: at(second), ..first.clone() }), "").unwrap();
        let replayed = master.restore(&store, 1, Target::Latest).await.unwrap();
        assert_eq!(replayed.warnings.concat().contains("new store's journal goes on"), is_named, "{replayed:?}");
    }
}

#[tokio::test]
async fn the_journal_reaches_a_bucket_that_is_write_only_or_locked() {
    for policy in [Policy::Open, Policy::WriteOnly, Policy::Locked] {
        let master = Master::new();
        let mut store = Store::new(&master);
        let service = FakeS3::start(policy).await;
        let bucket = Place::bucket(&service.settings, &master.keys);

        let mut shipper = master.shipper(&bucket);
        for name in ["a", "b"] {
            store.put(name);
            shipper.round(base(1), no_store).await.unwrap();
        }
        shipper.end_run().await;
        assert_eq!(service.keys().len(), 3, "{policy:?}");

        let retention = Retention { master: "m1".into(), members: Default::default(), archives: Vec::new(), retain: 1 };
        assert_eq!(bucket.expire(&retention).await.is_ok(), policy == Policy::Open);
        assert_eq!(service.keys().len(), if policy == Policy::Open { 1 } else { 3 });

        let replayed = master.replay(&bucket, &mut master.unpack(&store, 1), Target::Latest).await;
        assert_eq!(replayed.is_ok(), policy != Policy::WriteOnly, "{replayed:?}");
        assert_eq!(master.restored(), store.states[&if replayed.is_ok() { 3 } else { 1 }]);
    }
}

#[test]
fn a_target_is_a_time_or_latest() {
    assert_eq!(Target::parse("latest"), Ok(Target::Latest));
    assert_eq!(Target::parse("1970-01-01T00:00:05Z"), Ok(Target::Time(at(5))));
    assert!(Target::parse("soon").unwrap_err().ends_with("or `latest`"));
}

#[tokio::test]
async fn a_directory_that_has_lost_the_copy_gets_it_again() {
    let master = Master::new();
    let mut store = Store::new(&master);
    let mut shipper = master.shipper(&master.directory);
    store.put("a");
    shipper.round(base(1), no_store).await.unwrap();

    fs::remove_dir_all(master.directory.location()).unwrap();
    store.put("b");
    shipper.round(base(1), no_store).await.unwrap();

    master.restore(&store, 1, Target::Time(at(store.revision))).await.unwrap();
    assert_eq!(master.restored(), store.states[&store.revision]);
}
