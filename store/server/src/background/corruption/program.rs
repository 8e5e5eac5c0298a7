//! Identifies the running build, so that only members of the same build compare range hashes.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader},
    sync::LazyLock,
};

use ring::digest::{Context, SHA256};

/// The running executable, even after an upgrade replaced the file (proc(5)).
const OWN_FILE: &str = "/proc/self/exe";
/// Read buffer size.
const READ_BYTES: usize = 1 << 20;
/// Published bytes of the hash. It only has to distinguish builds, not resist attacks.
const HASH_BYTES: usize = 8;

static OWN: LazyLock<io::Result<String>> = LazyLock::new(|| hash(File::open(OWN_FILE)?));

/// An ID that is equal exactly for equal builds. The package version is not enough: two builds of one version may
/// encode state differently. The first call hashes the executable, which takes a few tenths of a second.
///
/// # Errors
/// If the file cannot be read.
pub(super) fn own_name() -> Result<&'static str, &'static io::Error> {
    OWN.as_ref().map(String::as_str)
}

fn hash(file: impl io::Read) -> io::Result<String> {
    let mut file = BufReader::with_capacity(READ_BYTES, file);
    let mut sum = Context::new(&SHA256);
    loop {
        let read = file.fill_buf()?;
        if read.is_empty() {
            let hash: String = data_encoding::HEXLOWER.encode(&sum.finish().as_ref()[..HASH_BYTES]);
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
