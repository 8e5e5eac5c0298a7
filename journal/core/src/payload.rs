//! The two parts of a block, before compression.
//!
//! The index has the number of authors, the authors, the number of entries, and the entries. An entry is its revision and its
//! time as differences from the entry before, its flags, its key, the distance to its previous revision, the number of its
//! author (0: none), and the sizes of the values that it has.
//!
//! The values follow the entries' order. `after` is whole. `before` is the lengths of the prefix and the suffix that it shares
//! with `after`, and the bytes between them.

use crate::wire::{Cursor, FormatError, put_number, put_signed, put_text, time_of};
use crate::{Action, Author, Entry, Record, Span, Values};
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::Arc;

/// Entries of one block.
pub(crate) const RECORDS_MAX: usize = 1 << 17;
/// An index before compression, in bytes.
pub(crate) const INDEX_BYTES_MAX: usize = 16 << 20;
/// A block's values in bytes, both as they are encoded and as they are returned.
pub(crate) const VALUES_BYTES_MAX: usize = 64 << 20;

/// In the order of their codes, which are the lowest bits of the flags.
const ACTIONS: [Action; 4] = [Action::Create, Action::Update, Action::Delete, Action::Purge];
const ACTION_MASK: u8 = 0b11;
const HAS_BEFORE: u8 = 1 << 2;
const HAS_AFTER: u8 = 1 << 3;
const IS_PURGED: u8 = 1 << 4;

/// The sizes of an entry's values, in bytes.
pub(crate) struct Sizes {
    before: Option<usize>,
    after: Option<usize>,
}

pub(crate) fn encode_index(first_revision: i64, records: &[Record]) -> Vec<u8> {
    let mut numbers: HashMap<&Author, u64> = HashMap::new();
    let mut authors = Vec::new();
    let mut entries = Vec::new();
    let mut revision = first_revision;
    let mut time = 0;

    for record in records {
        let entry = &record.entry;
        put_signed(&mut entries, entry.revision - revision);
        put_signed(&mut entries, entry.time.as_microsecond() - time);
        revision = entry.revision;
        time = entry.time.as_microsecond();

        entries.push(flags(record));
        put_text(&mut entries, &entry.key);
        put_signed(&mut entries, if entry.previous_revision > 0 { revision - entry.previous_revision } else { 0 });

        let next_number = numbers.len() as u64 + 1;
        let number = entry.author.as_deref().map_or(0, |author| {
            *numbers.entry(author).or_insert_with(|| {
                author.encode(&mut authors);
                next_number
            })
        });
        put_number(&mut entries, number);

        for value in record.values.before.iter().chain(&record.values.after) {
            put_number(&mut entries, value.len() as u64);
        }
    }

    let mut index = Vec::new();
    put_number(&mut index, numbers.len() as u64);
    index.extend(authors);
    put_number(&mut index, records.len() as u64);
    index.extend(entries);
    index
}

fn flags(Record { entry, values }: &Record) -> u8 {
    let action = match entry.action {
        Action::Create => 0,
        Action::Update => 1,
        Action::Delete => 2,
        Action::Purge => 3,
    };
    let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
    action
        | bit(values.before.is_some(), HAS_BEFORE)
        | bit(values.after.is_some(), HAS_AFTER)
        | bit(entry.is_purged, IS_PURGED)
}

/// The entries are in order and within `span`, and their sizes add up to at most [`VALUES_BYTES_MAX`].
pub(crate) fn decode_index(span: &Span, index: &[u8]) -> Result<Vec<(Entry, Sizes)>, FormatError> {
    let mut cursor = Cursor(index);
    let mut authors = Vec::new();
    for _ in 0..cursor.length(RECORDS_MAX)? {
        authors.push(Arc::new(Author::decode(&mut cursor)?));
    }

    let mut entries = Vec::new();
    let mut revision = span.first_revision;
    let mut microseconds = 0i64;
    let mut bytes_left = VALUES_BYTES_MAX;
    for _ in 0..cursor.length(RECORDS_MAX)? {
        let next = revision.saturating_add(cursor.signed()?);
        microseconds = microseconds.saturating_add(cursor.signed()?);
        let time = time_of(microseconds)?;
        if !(revision..=span.last_revision).contains(&next) || !(span.earliest..=span.latest).contains(&time) {
            return Err(FormatError::Invalid("revision or time of an entry"));
        }
        revision = next;

        let [flags] = cursor.array()?;
        let key = cursor.text()?;
        let previous_revision = match cursor.signed()? {
            0 => 0,
            distance if (1..revision).contains(&distance) => revision - distance,
            _ => return Err(FormatError::Invalid("previous revision")),
        };
        let author = cursor.length(authors.len())?.checked_sub(1).map(|number| Arc::clone(&authors[number]));

        let mut size = |bit: u8| -> Result<Option<usize>, FormatError> {
            let size = (flags & bit != 0).then(|| cursor.length(bytes_left)).transpose()?;
            bytes_left -= size.unwrap_or(0);
            Ok(size)
        };
        let sizes = Sizes { before: size(HAS_BEFORE)?, after: size(HAS_AFTER)? };

        let action = ACTIONS[usize::from(flags & ACTION_MASK)];
        let is_purged = flags & IS_PURGED != 0;
        entries.push((Entry { revision, time, key, action, previous_revision, author, is_purged }, sizes));
    }

    if cursor.0.is_empty() { Ok(entries) } else { Err(FormatError::Invalid("end of the index")) }
}

pub(crate) fn encode_values(records: &[Record]) -> Vec<u8> {
    let mut out = Vec::with_capacity(records.iter().map(|record| record.values.size_bytes()).sum());
    for Record { values, .. } in records {
        let after = values.after.as_deref().unwrap_or_default();
        out.extend_from_slice(after);

        let Some(before) = values.before.as_deref() else { continue };
        let prefix = shared_length(before.iter(), after.iter());
        let suffix = shared_length(before[prefix..].iter().rev(), after[prefix..].iter().rev());
        put_number(&mut out, prefix as u64);
        put_number(&mut out, suffix as u64);
        out.extend_from_slice(&before[prefix..before.len() - suffix]);
    }
    out
}

fn shared_length<'a>(one: impl Iterator<Item = &'a u8>, other: impl Iterator<Item = &'a u8>) -> usize {
    one.zip(other).take_while(|(one, other)| one == other).count()
}

/// Each value is a copy, so that one which is kept does not hold the whole block in memory.
pub(crate) fn decode_values(index: Vec<(Entry, Sizes)>, values: &[u8]) -> Result<Vec<Record>, FormatError> {
    let mut cursor = Cursor(values);
    let mut records = Vec::with_capacity(index.len());

    for (entry, sizes) in index {
        let after = sizes.after.map(|size| cursor.take(size)).transpose()?;
        let before =
            sizes.before.map(|size| decode_before(&mut cursor, size, after.unwrap_or_default())).transpose()?;
        records.push(Record { entry, values: Values { before, after: after.map(Bytes::copy_from_slice) } });
    }

    if cursor.0.is_empty() { Ok(records) } else { Err(FormatError::Invalid("end of the values")) }
}

fn decode_before(cursor: &mut Cursor<'_>, size: usize, after: &[u8]) -> Result<Bytes, FormatError> {
    let shared_max = size.min(after.len());
    let prefix = cursor.length(shared_max)?;
    let suffix = cursor.length(shared_max - prefix)?;

    let middle = cursor.take(size - prefix - suffix)?;
    Ok([&after[..prefix], middle, &after[after.len() - suffix..]].concat().into())
}
