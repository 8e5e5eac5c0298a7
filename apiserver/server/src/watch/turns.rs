//! The line in which the watches that every node has wait for a CPU (ADR 0131).
//!
//! Writing to a connection costs far more than an event's bytes. So a watch enters this line with each batch, and sends its next
//! one when it has left it. The line advances each time that the kernel has run the other threads that wait for a CPU: a master's
//! store and control loops need the same cores, and the runtime cannot see that. With a free core that takes no time. Without
//! one, the events that arrive meanwhile share a write.

use std::{
    sync::{LazyLock, mpsc},
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Watches that leave the line together, for each core.
const WATCHES_PER_CORE: usize = 2;
/// After this time a watch leaves the line however busy the machine is, which also bounds the line's length.
const WAIT_MAX: Duration = Duration::from_secs(1);

static LINE: LazyLock<Mutex<Line>> = LazyLock::new(|| {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    Mutex::new(Line::start(WATCHES_PER_CORE * cores, WAIT_MAX, thread::yield_now))
});

/// A watch's place in the line.
#[derive(Clone, Default)]
pub(super) struct Turn(CancellationToken);

impl Turn {
    pub(super) fn take() -> Self {
        LINE.lock().enter()
    }

    pub(super) async fn until_due(self) {
        self.0.cancelled().await;
    }
}

struct Line {
    /// Each turn, since when it waits. It is due when its guard is dropped.
    waiting: mpsc::Sender<(Instant, DropGuard)>,
    last: Turn,
    watches_per_turn: usize,
    places_left: usize,
}

impl Line {
    fn start(watches_per_turn: usize, wait_max: Duration, let_others_run: impl Fn() + Send + 'static) -> Self {
        let (waiting, turns) = mpsc::channel::<(Instant, DropGuard)>();
        let advance = move || {
            for (since, guard) in turns {
                if since.elapsed() < wait_max {
                    let_others_run();
                }
                drop(guard);
            }
        };

        // A thread of its own: one of the runtime's would hold up its requests while it yields.
        if let Err(error) = thread::Builder::new().name("watch-turns".into()).spawn(advance) {
            tracing::warn!(%error, "failed to start a thread; the watches of nodes take no turns");
        }
        Self { waiting, last: Turn::default(), watches_per_turn, places_left: 0 }
    }

    fn enter(&mut self) -> Turn {
        if self.places_left == 0 {
            self.last = Turn::default();
            self.places_left = self.watches_per_turn;
            // Without the thread, the guard comes back, and the turn is due at once.
            drop(self.waiting.send((Instant::now(), self.last.0.clone().drop_guard())));
        }

        self.places_left -= 1;
        self.last.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_few_watches_leave_the_line_each_time_that_the_others_have_run() {
        let (have_run, others) = mpsc::channel();
        let mut line = Line::start(2, Duration::MAX, move || others.recv().unwrap());
        let [first, second, third] = [(); 3].map(|()| line.enter());
        assert!(!first.0.is_cancelled());

        have_run.send(()).unwrap();
        first.until_due().await;
        assert!(second.0.is_cancelled() && !third.0.is_cancelled());

        have_run.send(()).unwrap();
        third.until_due().await;
    }

    #[tokio::test]
    async fn a_watch_that_has_waited_long_enough_yields_to_nobody() {
        let (yielded, yields) = mpsc::channel();
        let mut line = Line::start(1, Duration::ZERO, move || yielded.send(()).unwrap());

        line.enter().until_due().await;
        assert_eq!(yields.try_iter().count(), 0);
    }
}
