//! The writer and its readers on real files. Revision `n` writes the key `/k{n % 2}` at second `n`.

use crate::segment::{HEADER_BYTES, Name};
use crate::{Direction, Error, Follower, Limits, Reader, Writer};
use jiff::Timestamp;
use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use xebec_journal_core::documents::Unreadable;
use xebec_journal_core::{Action, Block, BlockHeader, Bounds, Entry, GapCause, Record, Values};

const CLUSTER: u64 = 7;
const LIMITS: Limits = Limits { age_max: Duration::from_secs(1000), bytes_max: u64::MAX, reserve_bytes: 0 };

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn record(revision: i64) -> Record {
    let entry = Entry {
        revision,
        time: at(revision),
        key: format!("/k{}", revision % 2),
        action: Action::Update,
        previous_revision: 0,
        author: None,
        is_purged: false,
    };
    Record { entry, values: Values { before: None, after: Some(format!("value {revision}").into()) } }
}

fn encode(revisions: RangeInclusive<i64>, records: &[Record]) -> Block {
    Block::encode_all(CLUSTER, revisions.clone(), at(*revisions.end()), records).remove(0).unwrap()
}

fn block(revisions: RangeInclusive<i64>) -> Block {
    encode(revisions.clone(), &revisions.map(record).collect::<Vec<_>>())
}

/// Purges the key of the odd revisions.
fn purge(revision: i64) -> Block {
    let entry = Entry { key: "/k1".into(), action: Action::Purge, ..record(revision).entry };
    encode(revision..=revision, &[Record { entry, values: Values::default() }])
}

fn open(dir: &TempDir) -> Writer {
    Writer::open(dir.path(), CLUSTER, LIMITS).unwrap()
}

/// Revisions 10 to 99, in segments of 30 and blocks of 10.
fn three_segments() -> TempDir {
    let dir = TempDir::new().unwrap();
    for segment in [10, 40, 70] {
        let mut writer = open(&dir);
        for first in [segment, segment + 10, segment + 20] {
            writer.append(&block(first..=first + 9)).unwrap();
        }
    }
    dir
}

fn name(first_revision: i64) -> String {
    Name { cluster_id: CLUSTER, first_revision }.to_string()
}

fn path(dir: &TempDir, first_revision: i64) -> PathBuf {
    dir.path().join(name(first_revision))
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Flips a bit in the index of revisions 50 to 59.
fn damage_middle_block(dir: &TempDir) {
    let offset = HEADER_BYTES as usize + block(40..=49).bytes().len() + BlockHeader::BYTES;
    edit(&path(dir, 40), |bytes| bytes[offset] ^= 1);
}

fn revisions(reader: &Reader) -> Vec<i64> {
    reader.scan(Bounds::default(), Direction::OldestFirst).map(|entry| entry.revision).collect()
}

fn gaps(reader: &Reader) -> Vec<(RangeInclusive<i64>, GapCause)> {
    reader.coverage().gaps.into_iter().map(|gap| (gap.first_revision..=gap.last_revision, gap.cause)).collect()
}

fn assert_whole(reader: &Reader, expected: RangeInclusive<i64>) {
    assert_eq!(revisions(reader), expected.clone().collect::<Vec<_>>());
    for Record { entry, values } in expected.map(record) {
        assert_eq!(reader.values(&entry), Ok(values));
    }
    assert_eq!(gaps(reader), []);
}

/// The revisions whose values are in any file.
fn values_on_disk(dir: &TempDir) -> Vec<i64> {
    let mut revisions = Vec::new();
    for file in fs::read_dir(dir.path()).unwrap() {
        let bytes = fs::read(file.unwrap().path()).unwrap().split_off(HEADER_BYTES as usize);
        let records = Block::decode_all(bytes).unwrap().into_iter().flat_map(|block| block.records().unwrap());
        revisions.extend(records.filter(|record| record.values.after.is_some()).map(|record| record.entry.revision));
    }
    revisions.sort_unstable();
    revisions
}

#[test]
fn scans_go_both_ways_by_revision_and_by_time() {
    let dir = three_segments();
    let reader = open(&dir).reader();
    let scan = |bounds, direction| reader.scan(bounds, direction).map(|entry| entry.revision).collect::<Vec<_>>();

    assert_whole(&reader, 10..=99);
    assert_eq!(scan(Bounds::revisions(38, 41), Direction::NewestFirst), [41, 40, 39, 38]);
    let times = Bounds { since: Some(at(69)), until: Some(at(70)), ..Bounds::default() };
    assert_eq!(scan(times, Direction::OldestFirst), [69, 70]);
    assert_eq!([at(55), at(500)].map(|time| reader.revision_at(time)), [55, 99]);
}

#[test]
fn a_reader_keeps_its_view_and_a_follower_sees_new_blocks() {
    let dir = TempDir::new().unwrap();
    let mut writer = open(&dir);
    let mut follower = Follower::new(dir.path(), CLUSTER);
    writer.append(&block(10..=19)).unwrap();
    let early = writer.reader();
    assert_whole(&follower.reader().unwrap(), 10..=19);

    writer.append(&block(20..=29)).unwrap();
    assert_whole(&early, 10..=19);
    assert_eq!(follower.reader().unwrap().blocks(20, i64::MAX, usize::MAX), [block(20..=29)]);
}

#[test]
fn a_second_writer_and_a_block_of_another_store_are_rejected() {
    let dir = TempDir::new().unwrap();
    let mut writer = Writer::open(dir.path(), CLUSTER + 1, LIMITS).unwrap();

    assert!(matches!(Writer::open(dir.path(), CLUSTER, LIMITS), Err(Error::Locked(_))));
    assert!(matches!(writer.append(&block(10..=19)), Err(Error::OtherCluster(CLUSTER))));
}

#[test]
fn a_tail_that_is_torn_anywhere_is_cut_and_recorded_again() {
    let dir = TempDir::new().unwrap();
    let mut writer = open(&dir);
    writer.append(&block(10..=11)).unwrap();
    writer.append(&block(12..=13)).unwrap();
    drop(writer);
    let whole = fs::read(path(&dir, 10)).unwrap();
    let first_end = whole.len() - block(12..=13).bytes().len();

    for length in (0..whole.len()).step_by(7) {
        let dir = TempDir::new().unwrap();
        fs::write(path(&dir, 10), &whole[..length]).unwrap();

        let mut writer = open(&dir);
        let kept = fs::metadata(path(&dir, 10)).ok().map(|file| file.len() as usize);
        assert_eq!(kept, (length >= first_end).then_some(first_end), "{length}");

        writer.append(&block(10..=15)).unwrap();
        assert_whole(&writer.reader(), 10..=15);
    }
}

#[test]
fn no_flipped_bit_loses_a_change_in_silence() {
    let dir = three_segments();
    let sound = fs::read(path(&dir, 40)).unwrap();

    for offset in 0..sound.len() {
        edit(&path(&dir, 40), |bytes| {
            bytes.clone_from(&sound);
            bytes[offset] ^= 0x10;
        });
        let reader = open(&dir).reader();
        let gaps = gaps(&reader);

        let is_lost = |revision: &i64| gaps.iter().any(|(gap, _)| gap.contains(revision));
        assert_eq!(revisions(&reader), (10..=99).filter(|revision| !is_lost(revision)).collect::<Vec<_>>(), "{offset}");
        assert_eq!(gaps.is_empty(), offset < HEADER_BYTES as usize, "{offset}");
        assert!(gaps.iter().all(|(_, cause)| *cause == GapCause::Damaged { segment: name(40) }), "{offset}");
    }
}

#[test]
fn each_kind_of_gap_has_its_cause() {
    let dir = three_segments();
    edit(&path(&dir, 10), |bytes| bytes[HEADER_BYTES as usize + BlockHeader::BYTES] ^= 1);
    fs::remove_file(path(&dir, 40)).unwrap();
    let mut writer = open(&dir);
    writer.append(&block(110..=119)).unwrap();

    let expected = [
        (10..=19, GapCause::Damaged { segment: name(10) }),
        (40..=69, GapCause::Missing { segment: name(40) }),
        (100..=109, GapCause::NotRecorded),
    ];
    assert_eq!(gaps(&writer.reader()), expected);
}

#[test]
fn damage_that_a_reader_finds_reaches_the_writer() {
    let dir = three_segments();
    let mut writer = open(&dir);
    damage_middle_block(&dir);
    let expected = [(50..=59, GapCause::Damaged { segment: name(40) })];

    let reader = writer.reader();
    assert_eq!(revisions(&reader).len(), 80);
    assert_eq!(reader.values(&record(55).entry), Err(Unreadable::Lost));
    assert_eq!(gaps(&reader), expected);

    writer.maintain(at(100)).unwrap();
    assert_eq!(gaps(&writer.reader()), expected);
}

#[test]
fn a_segment_that_vanishes_under_a_reader_is_named() {
    let dir = three_segments();
    let reader = open(&dir).reader();
    fs::remove_file(path(&dir, 40)).unwrap();

    assert_eq!(revisions(&reader).len(), 60);
    assert_eq!(gaps(&reader), [(40..=69, GapCause::Missing { segment: name(40) })]);
}

#[test]
fn a_segment_that_vanishes_is_named_although_nobody_reads_it() {
    let dir = three_segments();
    let mut writer = open(&dir);
    fs::remove_file(path(&dir, 40)).unwrap();

    writer.maintain(at(100)).unwrap();
    assert_eq!(gaps(&writer.reader()), [(40..=69, GapCause::Missing { segment: name(40) })]);
}

#[test]
fn blocks_of_a_peer_fill_every_gap_whatever_their_boundaries() {
    let dir = three_segments();
    damage_middle_block(&dir);
    edit(&path(&dir, 70), |bytes| bytes[HEADER_BYTES as usize] ^= 1);
    let mut writer = open(&dir);
    writer.append(&block(110..=119)).unwrap();

    writer.insert(&[block(2..=54), block(55..=75), block(76..=115)]).unwrap();
    writer.append(&block(120..=129)).unwrap();
    assert_whole(&writer.reader(), 2..=129);

    drop(writer);
    assert_whole(&open(&dir).reader(), 2..=129);
}

#[test]
fn blocks_for_a_peer_are_cut_to_the_range_and_to_the_size() {
    let dir = three_segments();
    let reader = open(&dir).reader();
    let range = |block: &Block| block.header().span.first_revision..=block.header().span.last_revision;

    assert_eq!(reader.blocks(35, 44, usize::MAX).iter().map(range).collect::<Vec<_>>(), [35..=39, 40..=44]);
    assert_eq!(reader.blocks(1, 99, 1), [block(10..=19)]);
}

#[test]
fn the_oldest_segments_expire_by_age_and_by_size_but_never_the_newest() {
    let dir = three_segments();
    let mut writer = open(&dir);
    writer.maintain(at(1039)).unwrap();
    assert_whole(&writer.reader(), 10..=99);
    writer.maintain(at(1040)).unwrap();
    assert_whole(&writer.reader(), 40..=99);
    drop(writer);

    let mut writer = Writer::open(dir.path(), CLUSTER, Limits { bytes_max: 1, ..LIMITS }).unwrap();
    writer.maintain(at(100)).unwrap();
    assert_eq!(values_on_disk(&dir), (70..=99).collect::<Vec<_>>());
}

#[test]
fn nothing_is_written_into_the_reserve() {
    let dir = TempDir::new().unwrap();
    let mut writer = Writer::open(dir.path(), CLUSTER, Limits { reserve_bytes: u64::MAX, ..LIMITS }).unwrap();

    assert!(matches!(writer.append(&block(10..=19)), Err(Error::NoSpace { .. })));
    assert!(values_on_disk(&dir).is_empty());
}

#[test]
fn a_purge_hides_values_at_once_and_erases_them_also_after_a_restart() {
    let dir = TempDir::new().unwrap();
    let mut writer = open(&dir);
    for block in [block(10..=13), purge(14), block(15..=15)] {
        writer.append(&block).unwrap();
    }

    let reader = writer.reader();
    assert_eq!(reader.values(&record(11).entry), Err(Unreadable::Purged));
    assert_eq!(reader.blocks(11, 11, usize::MAX)[0].records().unwrap()[0].values, Values::default());
    drop(writer);

    let mut writer = open(&dir);
    writer.maintain(at(100)).unwrap();
    writer.insert(&[block(8..=9)]).unwrap();
    assert_eq!(values_on_disk(&dir), [8, 10, 12, 15]);
    assert_eq!(revisions(&writer.reader()), (8..=15).collect::<Vec<_>>());
}

#[test]
fn a_former_history_is_not_read_but_purged_and_expired() {
    let dir = three_segments();
    let mut writer = open(&dir);
    writer.start_over().unwrap();
    writer.append(&purge(5)).unwrap();
    assert_eq!(revisions(&writer.reader()), [5]);

    writer.erase_purged().unwrap();
    assert_eq!(values_on_disk(&dir), (10..=98).step_by(2).collect::<Vec<_>>());
    drop(writer);

    let mut restored = Writer::open(dir.path(), CLUSTER + 1, LIMITS).unwrap();
    assert_eq!(restored.last_revision(), 0);
    restored.maintain(Timestamp::MAX).unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn an_interrupted_rewrite_is_removed_and_other_files_stay() {
    let dir = three_segments();
    let staged = xebec_machine::files::StagedFile::write(&path(&dir, 40), "half", 0o600).unwrap();
    std::mem::forget(staged);
    fs::write(dir.path().join("notes.new"), "").unwrap();

    assert_whole(&open(&dir).reader(), 10..=99);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4);
}
