//! The turns in which the watches that every node has get a CPU (ADR 0131).
//!
//! Writing to a connection costs far more than an event's bytes. So a watch joins the next turn with each batch, and sends another
//! when that turn is due. Before it is, the kernel runs the other threads that wait for a CPU, once for each watch that has
//! joined: a master's store and control loops need the same cores, and the runtime cannot see that. With a free core that takes no
//! time. Without one, the events that arrive meanwhile share a write, and the writes run in a row while their code is in the cache.

use std::{
    sync::{Arc, LazyLock, mpsc},
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// After this time a turn is due however busy the machine is. It is kube-proxy's least time between two syncs.
const WAIT_MAX: Duration = Duration::from_secs(1);

static TURNS: LazyLock<Turns> = LazyLock::new(|| Turns::start(WAIT_MAX, thread::yield_now));

/// When a watch may send its next batch.
#[derive(Clone, Default)]
pub(super) struct Turn(CancellationToken);

impl Turn {
    pub(super) fn take() -> Self {
        TURNS.join()
    }

    pub(super) async fn until_due(self) {
        self.0.cancelled().await;
    }
}

#[derive(Default)]
struct NextTurn {
    turn: Turn,
    watches: usize,
}

struct Turns {
    next: Arc<Mutex<NextTurn>>,
    /// When the first watch has joined the next turn, so it holds at most one message.
    opened: mpsc::Sender<Instant>,
}

impl Turns {
    fn start(wait_max: Duration, let_others_run: impl Fn() + Send + 'static) -> Self {
        let (opened, openings) = mpsc::channel();
        let turns = Self { next: Arc::default(), opened };

        let next = Arc::clone(&turns.next);
        let advance = move || {
            for since in openings {
                let mut yields = 0;
                while yields < next.lock().watches && since.elapsed() < wait_max {
                    let_others_run();
                    yields += 1;
                }

                let due = std::mem::take(&mut *next.lock());
                due.turn.0.cancel();
            }
        };

        // A thread of its own: one of the runtime's would hold up its requests while it yields.
        if let Err(error) = thread::Builder::new().name("watch-turns".into()).spawn(advance) {
            tracing::warn!(%error, "failed to start a thread; the watches of nodes take no turns");
        }
        turns
    }

    fn join(&self) -> Turn {
        let mut next = self.next.lock();
        next.watches += 1;

        // Without the thread, there is only this turn, and it is due from now on.
        if next.watches == 1 && self.opened.send(Instant::now()).is_err() {
            next.turn.0.cancel();
        }
        next.turn.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn more_watches_let_the_others_run_more_often_and_are_due_together() {
        let (have_run, others) = mpsc::sync_channel(0);
        let turns = Turns::start(Duration::MAX, move || others.recv().unwrap());
        let [first, second] = [(); 2].map(|()| turns.join());

        have_run.send(()).unwrap();
        assert!(!first.0.is_cancelled());
        have_run.send(()).unwrap();
        first.until_due().await;
        assert!(second.0.is_cancelled());

        let later = turns.join();
        assert!(!later.0.is_cancelled());
        have_run.send(()).unwrap();
        later.until_due().await;
    }

    #[tokio::test]
    async fn a_watch_that_has_waited_long_enough_yields_to_nobody() {
        let (yielded, yields) = mpsc::channel();
        let turns = Turns::start(Duration::ZERO, move || yielded.send(()).unwrap());

        turns.join().until_due().await;
        assert_eq!(yields.try_iter().count(), 0);
    }
}
