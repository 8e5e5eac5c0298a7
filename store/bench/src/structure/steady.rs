//! Open-loop background puts at a fixed rate, and their latency per time window.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use futures::future::try_join_all;
use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    task::JoinHandle,
    time::{sleep_until, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use crate::{load::histogram, members::Members, session::Session};

/// The maximum puts in flight: one second at the usual rate, so that they continue through other members while one is
/// stalled.
const WRITERS: usize = 512;
/// Connections to each member.
const LINES_PER_MEMBER: usize = 4;
/// A put that takes this long counts as failed.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// Backoff after a failed put, so that a dead member's writers do not consume the whole schedule.
const REFUSED_PAUSE: Duration = Duration::from_millis(20);
/// Longest wait, at the end of a window, for the puts in it.
const DRAIN_LIMIT: Duration = Duration::from_secs(30);

/// The schedule of the puts.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    started: Instant,
    /// Puts a second.
    rate: u32,
}

impl Schedule {
    fn due(&self, ticket: u64) -> Instant {
        self.started + Duration::from_secs_f64(ticket as f64 / f64::from(self.rate))
    }

    /// The number of puts scheduled before a time.
    fn due_before(&self, moment: Instant) -> u64 {
        (moment.saturating_duration_since(self.started).as_secs_f64() * f64::from(self.rate)).ceil() as u64
    }
}

/// One put.
#[derive(Clone, Copy, Debug)]
struct Written {
    ticket: u64,
    due: Instant,
    ended: Instant,
    is_acknowledged: bool,
}

/// Running writers; dropping this stops them.
pub struct Steady {
    schedule: Schedule,
    stop: CancellationToken,
    writers: Vec<JoinHandle<()>>,
    receiver: UnboundedReceiver<Written>,
    seen: Vec<Written>,
}

/// Statistics of the puts scheduled in a window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Window {
    /// Acknowledged puts.
    pub acknowledged: u64,
    /// Puts that failed or took longer than [`ANSWER_LIMIT`].
    pub failed: u64,
    /// The median latency.
    pub p50: Duration,
    /// The 99th percentile latency.
    pub p99: Duration,
    /// The median of the per-second p99. A single disk stall, common on virtual disks, affects `p99` but not this.
    pub p99_of_seconds: Duration,
    /// The maximum latency.
    pub longest: Duration,
    /// The longest time in the window without an acknowledged put.
    pub gap: Duration,
}

impl Steady {
    /// Starts writing through these members round-robin, at `rate` puts a second in total.
    ///
    /// # Errors
    /// If there is no member or the rate is zero.
    pub fn start(members: &Members, through: &[usize], rate: u32) -> Result<Self> {
        if through.is_empty() || rate == 0 {
            bail!("steady puts need a member and a rate");
        }

        let schedule = Schedule { started: Instant::now(), rate };
        let tickets = Arc::new(AtomicU64::new(0));

        let mut lines = Vec::new();
        for number in through.iter().cycle().take(through.len() * LINES_PER_MEMBER) {
            lines.push(members.line(*number)?);
        }

        let stop = CancellationToken::new();
        let (sender, receiver) = unbounded_channel();
        let writers = (0..WRITERS)
            .map(|number| {
                let session = Session::new(lines[number % lines.len()].clone(), number);
                tokio::spawn(write(session, schedule, tickets.clone(), sender.clone(), stop.clone()))
            })
            .collect();

        Ok(Self { schedule, stop, writers, receiver, seen: Vec::new() })
    }

    /// Waits for `duration` and returns the statistics of that window.
    ///
    /// # Errors
    /// As [`Steady::window`].
    pub async fn watch(&mut self, duration: Duration) -> Result<Window> {
        let from = Instant::now();
        tokio::time::sleep(duration).await;
        self.window(from, Instant::now()).await
    }

    /// The statistics of the puts scheduled between two past times. Waits for all of them; those unfinished after
    /// [`DRAIN_LIMIT`] count as failed.
    ///
    /// # Errors
    /// If no put was scheduled.
    pub async fn window(&mut self, from: Instant, until: Instant) -> Result<Window> {
        let first = self.schedule.due_before(from);
        let end = self.schedule.due_before(until);
        let limit = tokio::time::Instant::now() + DRAIN_LIMIT;
        while (self.seen.iter().filter(|written| written.ticket < end).count() as u64) < end {
            match timeout_at(limit, self.receiver.recv()).await {
                Ok(Some(written)) => self.seen.push(written),
                Ok(None) | Err(_) => break,
            }
            while let Ok(written) = self.receiver.try_recv() {
                self.seen.push(written);
            }
        }
        if first == end {
            bail!("no put fell due in {:?}", until - from);
        }
        window(&self.seen, first..end, from, until)
    }

    /// Ends the writers.
    ///
    /// # Errors
    /// A writer panicked.
    pub async fn end(mut self) -> Result<()> {
        self.stop.cancel();
        try_join_all(std::mem::take(&mut self.writers)).await?;
        Ok(())
    }
}

impl Drop for Steady {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

async fn write(
    mut session: Session,
    schedule: Schedule,
    tickets: Arc<AtomicU64>,
    written: UnboundedSender<Written>,
    stop: CancellationToken,
) {
    loop {
        let ticket = tickets.fetch_add(1, Ordering::Relaxed);
        let due = schedule.due(ticket);
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep_until(due.into()) => {}
        }

        let is_acknowledged = matches!(timeout(ANSWER_LIMIT, session.put()).await, Ok(Ok(())));
        if !is_acknowledged {
            tokio::time::sleep(REFUSED_PAUSE).await;
        }

        if written.send(Written { ticket, due, ended: Instant::now(), is_acknowledged }).is_err() {
            return;
        }
    }
}

/// Summarizes the puts with these tickets, which were scheduled between `from` and `until`.
fn window(seen: &[Written], tickets: Range<u64>, from: Instant, until: Instant) -> Result<Window> {
    let mut due: Vec<&Written> =
        seen.iter().filter(|written| tickets.contains(&written.ticket) && written.is_acknowledged).collect();
    due.sort_unstable_by_key(|written| written.ticket);

    let second = |written: &Written| written.due.saturating_duration_since(from).as_secs();
    let mut latency = histogram()?;
    let mut p99s = histogram()?;
    for written in due.chunk_by(|one, next| second(one) == second(next)) {
        let mut in_second = histogram()?;
        for written in written {
            in_second.saturating_record((written.ended - written.due).as_micros() as u64);
        }
        p99s.saturating_record(in_second.value_at_quantile(0.99));
        latency.add(in_second)?;
    }

    let mut answers: Vec<Instant> =
        seen.iter().filter(|written| written.is_acknowledged).map(|written| written.ended.clamp(from, until)).collect();
    answers.extend([from, until]);
    answers.sort_unstable();
    let gap = answers.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();

    let micros = |quantile| Duration::from_micros(latency.value_at_quantile(quantile));
    Ok(Window {
        acknowledged: latency.len(),
        failed: (tickets.end - tickets.start).saturating_sub(latency.len()),
        p50: micros(0.5),
        p99: micros(0.99),
        p99_of_seconds: Duration::from_micros(p99s.value_at_quantile(0.5)),
        longest: Duration::from_micros(latency.max()),
        gap,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stall_does_not_change_the_median_per_second_p99() {
        let from = Instant::now();
        let seen: Vec<Written> = (0..5_000)
            .map(|ticket| {
                let due = from + Duration::from_millis(ticket);
                let took = if (2_000..2_300).contains(&ticket) { 200 } else { ticket % 100 / 99 + 1 };
                Written { ticket, due, ended: due + Duration::from_millis(took), is_acknowledged: true }
            })
            .collect();
        let judged = window(&seen, 0..5_000, from, from + Duration::from_secs(5)).unwrap();
        assert!(judged.p99 > Duration::from_millis(199), "{judged:?}");
        assert_eq!(judged.p99_of_seconds, Duration::from_millis(1));
    }

    #[test]
    fn stall_delays_every_put_scheduled_in_it_and_a_lost_put_counts_as_failed() {
        let started = Instant::now();
        let schedule = Schedule { started, rate: 1_000 };
        let at = |millis| started + Duration::from_millis(millis);

        // Nothing is answered from 100 to 300 ms; one put is lost.
        let seen: Vec<Written> = (0..1_000)
            .map(|ticket| {
                let due = schedule.due(ticket);
                let ended = if (100..300).contains(&ticket) { at(300) } else { due + Duration::from_micros(500) };
                Written { ticket, due, ended, is_acknowledged: ticket != 700 }
            })
            .collect();
        let from = at(0);
        let until = at(1_000);
        assert_eq!(schedule.due_before(until), 1_000);

        let judged = window(&seen, schedule.due_before(from)..1_000, from, until).unwrap();
        assert_eq!((judged.acknowledged, judged.failed), (999, 1));
        assert!(judged.p50 < Duration::from_millis(1), "{judged:?}");
        assert!(judged.p99 > Duration::from_millis(185), "{judged:?}");
        assert!((Duration::from_millis(199)..Duration::from_millis(203)).contains(&judged.gap), "{judged:?}");

        let before = window(&seen, 0..100, from, at(100)).unwrap();
        assert!(before.longest < Duration::from_millis(1) && before.failed == 0, "{before:?}");
    }
}
