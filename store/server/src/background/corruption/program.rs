//! Identifies the running build, so that only members of the same build compare range hashes.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader},
    sync::LazyLock,
};

/// The running executable, even after an upgrade replaced the file (proc(5)).
const OWN_FILE: &str = "/proc/self/exe";
/// Read buffer size. It fits in a core's cache.
const READ_BYTES: usize = 256 << 10;

static OWN: LazyLock<io::Result<String>> = LazyLock::new(|| hash(File::open(OWN_FILE)?));

/// An ID that tells builds apart. The package version is not enough: two builds of one version may encode state differently.
/// The first call reads the executable.
///
/// # Errors
/// If the file cannot be read.
pub(super) fn own_name() -> Result<&'static str, &'static io::Error> {
    OWN.as_ref().map(String::as_str)
}

/// By its size and a checksum. It need not resist attacks, and SHA-256 would take seconds on a CPU without instructions for it.
fn hash(file: impl io::Read) -> io::Result<String> {
    let mut file = BufReader::with_capacity(READ_BYTES, file);
    let mut size = 0;
    let mut checksum = 0;
    loop {
        let read = file.fill_buf()?;
        if read.is_empty() {
            return Ok(format!("{}+{size:08x}{checksum:08x}", env!("CARGO_PKG_VERSION")));
        }

        checksum = crc32c::crc32c_append(checksum, read);
        let count = read.len();
        size += count;
        file.consume(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_build_of_the_same_version_has_another_name() {
        assert_eq!(own_name().unwrap(), own_name().unwrap());
        assert_ne!(hash(&b"one build"[..]).unwrap(), hash(&b"two build"[..]).unwrap());
        assert!(own_name().unwrap().starts_with(env!("CARGO_PKG_VERSION")));
    }
}
