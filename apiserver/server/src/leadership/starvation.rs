//! Whether this host lacks the CPU time to lead, and whether it has enough to take over (ADR 0197).
//!
//! A master under a CPU quota, or on an overcommitted hypervisor, still renews its leases while its clients time out. Only the
//! leader can tell that from its own load: it is kept waiting although it uses hardly any CPU. And only a candidate can tell whether
//! it would fare better, by asking for CPU time, since it has too little work to meet its own quota.

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// A measurement of starvation sleeps again and again, for one window.
const WINDOW: Duration = Duration::from_secs(1);
const SLEEP: Duration = Duration::from_millis(10);
/// A starved process wakes from at most this part of those sleeps, and uses at most this part of a core.
const STARVED_WAKES_MAX: f64 = 0.3;
const STARVED_CPU_MAX: f64 = 0.05;
/// A host has CPU to spare if one thread gets so much time within so long: 40 % of a core, for more than one period of a quota.
const SPARE_CPU: Duration = Duration::from_millis(100);
const SPARE_WITHIN: Duration = Duration::from_millis(250);
const SPARE_ATTEMPTS_MAX: usize = 2;
/// A host that was starved takes over from no starved leader for so long, in case the leader's work is what starves a host.
const HOLD_OFF: Duration = Duration::from_secs(600);

/// Shared by all campaigns of one process, so that they measure once.
#[derive(Default)]
pub struct Starvation {
    is_starved: Measurement,
    has_spare_cpu: Measurement,
    last_starved: parking_lot::Mutex<Option<Instant>>,
}

impl Starvation {
    pub(super) async fn is_starved(&self) -> bool {
        let is_starved = self.is_starved.take(measure_starvation).await;
        if is_starved {
            *self.last_starved.lock() = Some(Instant::now());
        }
        is_starved
    }

    pub(super) async fn can_take_over(&self) -> bool {
        let was_starved = self.last_starved.lock().is_some_and(|last| last.elapsed() < HOLD_OFF);
        !was_starved && self.has_spare_cpu.take(|| (0..SPARE_ATTEMPTS_MAX).any(|_| gets_spare_cpu())).await
    }
}

/// The last result, and until when it holds.
#[derive(Default)]
struct Measurement(Mutex<Option<(Instant, bool)>>);

impl Measurement {
    /// On a thread of its own, which waits behind no task of the runtime.
    async fn take(&self, measure: fn() -> bool) -> bool {
        let mut last = self.0.lock().await;
        if let Some((until, result)) = *last
            && Instant::now() < until
        {
            return result;
        }

        let result = tokio::task::spawn_blocking(measure).await.unwrap_or(false);
        *last = Some((Instant::now() + WINDOW, result));
        result
    }
}

fn measure_starvation() -> bool {
    let started = Instant::now();
    let used_before = cpu_time(UsageWho::RUSAGE_SELF);

    let mut wakes = 0;
    while started.elapsed() < WINDOW {
        std::thread::sleep(SLEEP);
        wakes += 1;
    }
    is_starved(started.elapsed(), wakes, cpu_time(UsageWho::RUSAGE_SELF).saturating_sub(used_before))
}

fn is_starved(elapsed: Duration, wakes: u32, used: Duration) -> bool {
    (SLEEP * wakes).div_duration_f64(elapsed) <= STARVED_WAKES_MAX && used.div_duration_f64(elapsed) <= STARVED_CPU_MAX
}

fn gets_spare_cpu() -> bool {
    let started = Instant::now();
    let enough = cpu_time(UsageWho::RUSAGE_THREAD) + SPARE_CPU;
    while started.elapsed() < SPARE_WITHIN {
        if cpu_time(UsageWho::RUSAGE_THREAD) >= enough {
            return true;
        }
    }
    false
}

fn cpu_time(who: UsageWho) -> Duration {
    let micros = getrusage(who).map_or(0, |usage| (usage.user_time() + usage.system_time()).num_microseconds());
    Duration::from_micros(micros.unsigned_abs())
}

#[cfg(test)]
impl Starvation {
    /// Its measurements give these results for an hour.
    pub(super) fn fixed(is_starved: bool, has_spare_cpu: bool) -> Self {
        let fixed = |result| Measurement(Mutex::new(Some((Instant::now() + Duration::from_secs(3_600), result))));
        Self { is_starved: fixed(is_starved), has_spare_cpu: fixed(has_spare_cpu), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_that_waits_without_working_is_starved() {
        let in_a_second = |wakes, used_millis| is_starved(WINDOW, wakes, Duration::from_millis(used_millis));

        assert!(in_a_second(8, 10), "a quota of 2 %");
        assert!(!in_a_second(95, 10), "idle");
        assert!(!in_a_second(20, 900), "overloaded by its clients, who would follow the virtual IP");
    }

    #[tokio::test]
    async fn a_host_that_was_starved_does_not_take_over() {
        let starvation = Starvation::fixed(true, true);
        assert!(starvation.can_take_over().await);
        assert!(starvation.is_starved().await);
        assert!(!starvation.can_take_over().await);
    }
}
