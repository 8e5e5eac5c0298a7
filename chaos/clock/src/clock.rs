//! Control of a host's clock.

use std::{
    fmt,
    fs::{self, File},
    io,
    mem::offset_of,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use crate::face::{Face, Hands};

/// The preload library; empty on unsupported targets.
const LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/clock.so"));
/// Environment variable with the path of the clock file; `preload.rs` reads it.
const VARIABLE: &str = "XEBEC_CLOCK";

// Field offsets in the file.
const TURN_AT: u64 = offset_of!(Face, turn) as u64;
const FOLLOWED_AT: u64 = offset_of!(Face, followed) as u64;
const HANDS_AT: [u64; 2] = [offset_of!(Face, hands) as u64, (offset_of!(Face, hands) + size_of::<Hands>()) as u64];

/// Whether hosts can have clocks on this kind of machine.
pub fn is_possible() -> bool {
    !LIBRARY.is_empty()
}

/// Writes the library that [`Clock::environment`] names.
///
/// # Errors
/// It cannot be written.
pub fn install(library: &Path) -> io::Result<()> {
    // A running process keeps the old library mapped.
    let staged = library.with_extension("new");
    fs::write(&staged, LIBRARY)?;
    fs::rename(&staged, library)
}

/// A clock's offset and drift.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Time {
    /// Seconds that a clock is ahead; behind, if negative.
    pub ahead_seconds: i64,
    /// Microseconds that it gains every second; that it loses, if negative.
    pub drift_ppm: i64,
}

impl fmt::Display for Time {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.ahead_seconds, self.drift_ppm) {
            (0, 0) => write!(out, "true"),
            (ahead, 0) => write!(out, "{ahead:+} s"),
            (0, drift) => write!(out, "{:+.1} %", drift as f64 / 10_000.0),
            (ahead, drift) => write!(out, "{ahead:+} s, {:+.1} %", drift as f64 / 10_000.0),
        }
    }
}

/// The wall clock of a host, as a file. Changes apply to its processes at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clock(PathBuf);

impl Clock {
    /// The clock of this file.
    pub fn at(file: PathBuf) -> Self {
        Self(file)
    }

    /// Creates the file with the correct time, unless it exists.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn make(&self) -> io::Result<()> {
        if self.exists() {
            return Ok(());
        }
        // Atomically, because processes map the whole file.
        let staged = self.0.with_extension("new");
        fs::write(&staged, [0; size_of::<Face>()])?;
        fs::rename(&staged, &self.0)
    }

    /// Whether the host has a clock.
    pub fn exists(&self) -> bool {
        self.0.exists()
    }

    /// Takes the clock away, if it is there; its host's processes must have ended.
    ///
    /// # Errors
    /// It cannot be removed.
    pub fn remove(&self) -> io::Result<()> {
        if self.exists() { fs::remove_file(&self.0) } else { Ok(()) }
    }

    /// Sets the clock: from now on it shows `time`.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set(&self, time: Time) -> io::Result<()> {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_err(io::Error::other)?;
        let hands = Hands {
            since: i64::try_from(since.as_nanos()).map_err(io::Error::other)?,
            ahead: time.ahead_seconds.saturating_mul(Duration::from_secs(1).as_nanos() as i64),
            drift: time.drift_ppm,
        };
        let file = File::options().read(true).write(true).open(&self.0)?;
        let next = byte(&file, TURN_AT)?.wrapping_add(1);
        let bytes = [hands.since, hands.ahead, hands.drift].map(i64::to_ne_bytes).concat();
        file.write_all_at(&bytes, HANDS_AT[usize::from(next & 1)])?;
        file.write_all_at(&[next], TURN_AT)
    }

    /// Whether any process has read this clock.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn was_followed(&self) -> io::Result<bool> {
        Ok(byte(&File::open(&self.0)?, FOLLOWED_AT)? != 0)
    }

    /// With this in its environment, a program that reaches the time through the C library goes by this clock.
    pub fn environment(&self, library: &Path) -> Vec<(String, String)> {
        let of = |name: &str, path: &Path| (name.to_owned(), path.display().to_string());
        vec![of("LD_PRELOAD", library), of(VARIABLE, &self.0)]
    }
}

fn byte(file: &File, at: u64) -> io::Result<u8> {
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    Ok(byte[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a process has in memory is the file's bytes; here they are read into a face.
    fn shown(clock: &Clock, now: i64) -> i64 {
        let bytes = fs::read(&clock.0).unwrap();
        assert_eq!(bytes.len(), size_of::<Face>());
        // SAFETY: a face is made of integers, and any bytes are integers.
        let face: Face = unsafe { std::ptr::read_unaligned(bytes.as_ptr().cast()) };
        face.show(now)
    }

    #[test]
    fn a_clock_jumps_drifts_and_is_set_right() {
        let dir = tempfile::tempdir().unwrap();
        let clock = Clock::at(dir.path().join("clock"));
        clock.make().unwrap();
        assert_eq!(shown(&clock, 7), 7);
        clock.set(Time { ahead_seconds: -90, drift_ppm: 0 }).unwrap();
        assert_eq!(shown(&clock, 100_000_000_000), 10_000_000_000);
        clock.set(Time { ahead_seconds: 0, drift_ppm: 200_000 }).unwrap();
        let early = shown(&clock, 0);
        let late = shown(&clock, 10_000_000_000);
        assert_eq!(late - early, 12_000_000_000);
        clock.set(Time::default()).unwrap();
        assert_eq!(shown(&clock, 7), 7);
        clock.remove().unwrap();
        assert!(!clock.exists());
    }

    #[test]
    fn a_time_tells_how_far_it_is_off() {
        let told = |ahead_seconds, drift_ppm| Time { ahead_seconds, drift_ppm }.to_string();
        assert_eq!([told(0, 0), told(-90, 0), told(5, 0), told(0, 135_000)], ["true", "-90 s", "+5 s", "+13.5 %"]);
    }
}
