//! Which program this is, to tell members that run another one.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader},
    sync::LazyLock,
};

use ring::digest::{Context, SHA256};

/// The file that runs, also once an upgrade has put another one in its place (proc(5)).
const OWN_FILE: &str = "/proc/self/exe";
/// Bytes that are read at a time.
const READ_BYTES: usize = 1 << 20;
/// Bytes of the hash that are told: it has to differ between builds, not to withstand anybody.
const HASH_BYTES: usize = 8;

static OWN: LazyLock<io::Result<String>> = LazyLock::new(|| hash(File::open(OWN_FILE)?));

/// A name that two members have in common if and only if they run the same build. The package's version does not do: two builds of
/// one version may store the same in other bytes. Reads the program's file the first time, some tenths of a second.
///
/// # Errors
/// If the file cannot be read.
pub(super) fn own_name() -> Result<&'static str, &'static io::Error> {
    OWN.as_ref().map(String::as_str)
}

fn hash(file: impl io::Read) -> io::Result<String> {
    let (mut file, mut sum) = (BufReader::with_capacity(READ_BYTES, file), Context::new(&SHA256));
    loop {
        let read = file.fill_buf()?;
        if read.is_empty() {
            let hash: String = sum.finish().as_ref()[..HASH_BYTES].iter().map(|byte| format!("{byte:02x}")).collect();
            return Ok(format!("{}+{hash}", env!("CARGO_PKG_VERSION")));
        }
        sum.update(read);
        let count = read.len();
        file.consume(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_build_of_the_same_version_has_another_name() {
        assert_eq!(own_name().unwrap(), own_name().unwrap());
        assert_ne!(hash(&b"one build"[..]).unwrap(), hash(&b"another"[..]).unwrap());
        assert!(own_name().unwrap().starts_with(env!("CARGO_PKG_VERSION")));
    }
}
