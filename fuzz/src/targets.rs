//! The fuzz targets.

mod apiserver;
mod authority;
mod certificate;
mod checkpoint;
mod config;
mod discovery;
mod extreme;
mod journal;
mod kv;
mod log;
mod member;
mod peer;
mod planted;
mod restore;
mod snapshot;
mod token;
mod wal;

use std::path::PathBuf;

use anyhow::Result;
use tempfile::TempDir;

use crate::input::Input;

/// Default limit on the memory that one input may allocate, in bytes; an input has at most
/// [`crate::input::INPUT_BYTES_MAX`].
pub const ALLOCATION_BYTES_MAX: usize = 96 << 20;

/// Code that processes untrusted input.
pub trait Target {
    /// Valid inputs to start from.
    ///
    /// # Errors
    /// They cannot be built.
    fn seeds(&self) -> Result<Vec<Input>>;

    /// Runs one input, and returns a hash of its outcome: without coverage counters, inputs with a new outcome are kept.
    /// Panics if the code does, or if a property is violated.
    fn run(&mut self, input: &Input) -> u64;

    /// The dictionary: tokens of the target's input language.
    fn words(&self) -> &'static [&'static [u8]] {
        &[]
    }

    /// Whether inputs are text, so that most mutations should keep JSON and tokens intact.
    fn is_text(&self) -> bool {
        false
    }

    /// Limit on the memory that one input may allocate, in bytes.
    fn allocation_bytes_max(&self) -> usize {
        ALLOCATION_BYTES_MAX
    }
}

/// A target's name and how it is made.
pub struct Row {
    /// Its name.
    pub name: &'static str,
    /// A one-line description.
    pub about: &'static str,
    /// Whether `cargo xtask fuzz` runs it by default.
    pub is_usual: bool,
    make: fn() -> Result<Box<dyn Target>>,
}

impl Row {
    /// Makes the target.
    ///
    /// # Errors
    /// If what it needs of the machine is not to be had.
    pub fn make(&self) -> Result<Box<dyn Target>> {
        (self.make)()
    }
}

/// All targets.
#[must_use]
pub fn targets() -> Vec<Row> {
    let row = |name, about, make| Row { name, about, is_usual: true, make };
    let store = vec![
        row("kv", "KV requests: decoded, validated, applied to a store in memory", || Ok(Box::new(kv::Kv::new()))),
        row("member", "a whole member: every gRPC call, raw frames, the JSON gateway, other HTTP, metadata", || {
            Ok(Box::new(member::Calls::new()?))
        }),
        row("authority", "the first frames of a connection, in which an invalid :authority is rewritten", || {
            Ok(Box::new(authority::Authorities))
        }),
        row("peer", "values between members and in the log: commands, entries, votes, memberships", || {
            Ok(Box::new(peer::Peer))
        }),
        row("log", "directories of the Raft log: segments, state, commit hint", || Ok(Box::new(log::LogFiles))),
        row("journal", "segments of the journal of changes", || Ok(Box::new(journal::Segments::new()?))),
        row("snapshot", "snapshot files (etcd's database)", || Ok(Box::new(snapshot::Snapshot::new()?))),
        row("restore", "snapshot files, restored into a data directory", || Ok(Box::new(restore::Restore::new()?))),
        row("checkpoint", "snapshots between members, as streams of parts", || {
            Ok(Box::new(checkpoint::Checkpoints::new()?))
        }),
        row("wal", "etcd's write-ahead log, beside a database that is taken over", || Ok(Box::new(wal::Wal::new()?))),
        row("config", "configuration files and flags", || Ok(Box::new(config::Config))),
        row("discovery", "answers of a discovery service", || Ok(Box::new(discovery::Discovery))),
        row("token", "signed tokens, --auth-token, key files", || Ok(Box::new(token::Tokens::new()))),
        row("certificate", "common names and SANs in certificates", || Ok(Box::new(certificate::Certificate))),
        Row {
            name: "planted",
            about: "decoders with known bugs, to see that they are found",
            is_usual: false,
            make: || Ok(Box::new(planted::Planted)),
        },
    ];
    store.into_iter().chain(apiserver::rows()).chain(extreme::rows()).collect()
}

/// Hashes the beginning of an error text, without its digits.
fn outcome(text: &str) -> u64 {
    const CHARACTERS: usize = 48;
    let letters = text.bytes().filter(|byte| !byte.is_ascii_digit()).take(CHARACTERS);
    letters.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

/// Outcomes of several parts as one: the last, and a little of what came before.
fn join(before: u64, next: u64) -> u64 {
    next ^ (before & 0x7f)
}

/// A temporary directory, on tmpfs if possible.
fn scratch_dir() -> Result<TempDir> {
    let memory = PathBuf::from("/dev/shm");
    let base = if memory.is_dir() { memory } else { std::env::temp_dir() };
    Ok(tempfile::Builder::new().prefix("xebec-fuzz-").tempdir_in(base)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_seed_of_every_target_but_the_slow_ones_runs() {
        for row in targets().into_iter().filter(|row| !["member", "planted"].contains(&row.name)) {
            let mut target = row.make().unwrap();
            let seeds = target.seeds().unwrap();
            assert!(!seeds.is_empty(), "{}", row.name);
            for seed in &seeds {
                target.run(seed);
            }
        }
    }
}
