//! Processes that run while their clock is turned.

#![allow(clippy::unwrap_used, reason = "a test: clippy exempts only functions marked as such")]

use std::{
    env,
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Child, Command, Stdio},
    sync::{Condvar, Mutex},
    time::{Duration, Instant, SystemTime},
};

use nix::libc;
use xebec_chaos_clock::{Clock, Time, install};

/// Seconds that a clock may be from what it should show: a busy machine.
const SLACK: f64 = 30.0;
const HOUR: i64 = 3_600;
/// Set for the process that waits.
const WAITS: &str = "XEBEC_TEST_WAITS";

/// Tells the time whenever it is asked, by each of the ways that C programs have.
struct Teller {
    shell: Child,
    words: BufReader<std::process::ChildStdout>,
}

impl Teller {
    fn start(clock: &Clock, library: &Path) -> Self {
        // bash takes the first from `gettimeofday` and the second from `time`; `date` is a process of its own, which asks `clock_gettime`.
        let mut shell = Command::new("bash")
            .args(["-c", "while read -r; do echo $EPOCHREALTIME $EPOCHSECONDS $(date +%s.%N); done"])
            .envs(clock.environment(library))
            .env("LC_ALL", "C")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let words = BufReader::new(shell.stdout.take().unwrap());
        Self { shell, words }
    }

    /// Seconds that it is ahead of the machine.
    fn ahead(&mut self) -> [f64; 3] {
        writeln!(self.shell.stdin.as_ref().unwrap()).unwrap();
        let mut line = String::new();
        self.words.read_line(&mut line).unwrap();
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs_f64();
        let told: Vec<f64> = line.split_whitespace().map(|word| word.parse::<f64>().unwrap() - now).collect();
        told.try_into().unwrap()
    }
}

#[track_caller]
fn assert_near(ahead: [f64; 3], wanted: i64) {
    assert!(ahead.iter().all(|ahead| (ahead - wanted as f64).abs() < SLACK), "{ahead:?}, not {wanted}");
}

#[test]
fn a_process_sees_its_clock_jump_while_it_runs() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::at(dir.path().join("clock"));
    let library = dir.path().join("clock.so");
    install(&library).unwrap();
    clock.make().unwrap();
    assert!(!clock.was_followed().unwrap());
    let mut teller = Teller::start(&clock, &library);
    assert_near(teller.ahead(), 0);
    assert!(clock.was_followed().unwrap());
    for hours in [5, -30, 0] {
        clock.set(Time { ahead_seconds: hours * HOUR, drift_ppm: 0 }).unwrap();
        assert_near(teller.ahead(), hours * HOUR);
    }
    drop(teller.shell.stdin.take());
    assert!(teller.shell.wait().unwrap().success());
}

#[test]
fn a_process_without_its_clock_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::at(dir.path().join("clock"));
    let library = dir.path().join("clock.so");
    install(&library).unwrap();
    let output = Command::new("date").envs(clock.environment(&library)).output().unwrap();
    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
}

/// Waits for a moment an hour away by the process's own clock, as RocksDB does.
fn wait_an_hour() {
    let mutex = Box::new(libc::PTHREAD_MUTEX_INITIALIZER);
    let condition = Box::new(libc::PTHREAD_COND_INITIALIZER);
    let mutex = Box::into_raw(mutex);
    let condition = Box::into_raw(condition);
    let mut until = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: all of it is valid, and stays so.
    unsafe {
        libc::clock_gettime(libc::CLOCK_REALTIME, &raw mut until);
        until.tv_sec += HOUR;
        println!("waits");
        libc::pthread_mutex_lock(mutex);
        while libc::pthread_cond_timedwait(condition, mutex, &raw const until) != libc::ETIMEDOUT {}
        libc::pthread_mutex_unlock(mutex);
        assert_eq!(
            libc::clock_nanosleep(libc::CLOCK_REALTIME, libc::TIMER_ABSTIME, &raw const until, std::ptr::null_mut()),
            0
        );
    }
    // What waits by the monotonic clock is not touched: the standard library's own.
    let begun = Instant::now();
    let lock = Mutex::new(());
    let waited = Condvar::new().wait_timeout(lock.lock().unwrap(), Duration::from_millis(20)).unwrap();
    assert!(waited.1.timed_out() && begun.elapsed() >= Duration::from_millis(20));
}

#[test]
fn who_waits_for_a_moment_is_woken_when_the_clock_is_set_beyond_it() {
    if env::var_os(WAITS).is_some() {
        return wait_an_hour();
    }
    let dir = tempfile::tempdir().unwrap();
    let clock = Clock::at(dir.path().join("clock"));
    let library = dir.path().join("clock.so");
    install(&library).unwrap();
    clock.make().unwrap();
    let name = "who_waits_for_a_moment_is_woken_when_the_clock_is_set_beyond_it";
    let mut child = Command::new(env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture"])
        .envs(clock.environment(&library))
        .env(WAITS, "1")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().ends_with("waits")));
    clock.set(Time { ahead_seconds: 2 * HOUR, drift_ppm: 0 }).unwrap();
    let rest: Vec<String> = lines.map(Result::unwrap).collect();
    assert!(child.wait().unwrap().success(), "{rest:?}");
}
