use std::{
    io,
    path::{Path, PathBuf},
};

use rocksdb::{DB, Options};

/// A table of a closed keyspace.
pub(super) struct Table {
    pub path: PathBuf,
    /// Stable across runs of a seed, unlike the file name: RocksDB numbers the tables of one flush in pointer order.
    pub what: String,
}

/// The table property with the end of the data blocks, without the prefix that it shares with the previous property.
const DATA_END: &[u8] = b"tail.start.offset";

/// The live tables of a RocksDB directory in a deterministic order: by column family, then by age.
///
/// # Errors
/// If RocksDB cannot read the directory.
pub(super) fn tables(dir: &Path) -> io::Result<Vec<Table>> {
    let options = Options::default();
    let columns = DB::list_cf(&options, dir).map_err(io::Error::other)?;
    let database = DB::open_cf_for_read_only(&options, dir, columns, false).map_err(io::Error::other)?;
    let mut files: Vec<(String, String)> = database
        .live_files()
        .map_err(io::Error::other)?
        .into_iter()
        .map(|file| (file.column_family_name, file.name.trim_start_matches('/').to_owned()))
        .collect();
    files.sort();
    let table = |(number, (column, name)): (usize, &(String, String))| Table {
        path: dir.join(name),
        what: format!("table {number}, of {column}"),
    };
    Ok(files.iter().enumerate().map(table).collect())
}

/// The size of the data blocks at the start of a table; `None` if this is not a table. RocksDB always reports the
/// offset of corruption in them. It may parse later blocks before verifying checksums, or ignore their corruption.
pub(super) fn data_bytes(table: &[u8]) -> Option<usize> {
    let name = table.windows(DATA_END.len()).rposition(|window| window == DATA_END)?;
    let digits = &table[name + DATA_END.len()..];
    // A varint, the lowest seven bits first.
    let last = digits.iter().position(|digit| digit & 0x80 == 0)?;
    Some(digits[..=last].iter().rev().fold(0, |bytes, digit| (bytes << 7) | usize::from(digit & 0x7f)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rocksdb::DBCompressionType;

    use super::*;

    #[test]
    fn a_table_begins_with_its_data() {
        let directory = tempfile::tempdir().unwrap();
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_compression_type(DBCompressionType::None);
        let database = DB::open(&options, directory.path()).unwrap();
        let value = [b'v'; 1_000];
        database.put("key", value).unwrap();
        database.flush().unwrap();
        drop(database);
        let found = tables(directory.path()).unwrap();
        assert_eq!(found.len(), 1);
        let table = fs::read(&found[0].path).unwrap();
        let value_at = table.windows(value.len()).position(|window| window == value).unwrap();
        // What is between is the end of the block.
        let value_end = value_at + value.len();
        assert!((value_end..value_end + 32).contains(&data_bytes(&table).unwrap()));
        assert_eq!(data_bytes(b"xebec keyspace"), None);
    }
}
