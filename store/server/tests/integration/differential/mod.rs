//! Differential tests: sends the same sequences to a real etcd and to Xebec, and compares responses, codes and messages
//! exactly, except for IDs and times (`differences.rs` lists the other allowed differences).
//!
//! The etcd is `$ETCD_BIN` or the one in the path; without one these tests are reported as skipped. Sequences derive
//! from a seed, which a failure prints together with the shortest failing sequence. `XEBEC_DIFFERENTIAL_SEED` replays a
//! seed, and `XEBEC_DIFFERENTIAL_SECONDS` allows more time.

use std::{cell::Cell, env};

use futures::future::{join_all, try_join_all};
use tokio::time::{Duration, Instant};

mod blur;
mod caller;
mod calls;
mod coverage;
mod differences;
mod generate;
mod members;
mod player;
mod queues;
mod random;
mod remains;
mod scenes;
mod server;
mod services;
mod shrink;
mod step;
mod trio;
mod users;
mod watches;

use generate::Generator;
use server::Server;
use step::{Step, Turn, script};

/// Steps of a sequence.
const STEPS: usize = 60;
/// Time for sequences at random, in seconds.
const SECONDS_DEFAULT: u64 = 25;
/// Sequences that are played however long they take: 2,100 steps.
const SEQUENCES_MIN: u64 = 35;
/// The seed of the first sequence, unless one is named.
const FIRST_SEED: u64 = 1;
/// Server pairs that run concurrently. Each waits often, since etcd syncs lagging watches ten times a second.
const PAIRS: usize = 3;

/// The first difference between the servers' responses.
pub struct Difference {
    /// How many turns it takes.
    pub turns: usize,
    text: String,
}

/// Both servers.
pub struct Pair {
    etcd: Server,
    xebec: Server,
    version: (u32, u32),
}

impl Pair {
    pub async fn start(more_flags: &[&str]) -> Pair {
        let (etcd, xebec) = tokio::join!(Server::etcd(more_flags), Server::xebec(more_flags));
        let version = server::version(&etcd.channels[0]).await;
        Pair { etcd, xebec, version }
    }

    /// Empties both and takes them to the same revision: that revision.
    async fn reset(&self) -> i64 {
        tokio::join!(player::empty(&self.etcd), player::empty(&self.xebec));
        let base = player::revision(&self.etcd).await.max(player::revision(&self.xebec).await) + 2;
        tokio::join!(player::advance(&self.etcd, base), player::advance(&self.xebec, base));
        base
    }

    /// Plays a sequence on both, from nothing: the first difference.
    pub async fn compare(&self, turns: &[Turn]) -> Option<Difference> {
        let base = self.reset().await;
        let (theirs, ours) = tokio::join!(
            player::play(&self.etcd, self.version, turns, base),
            player::play(&self.xebec, self.version, turns, base)
        );

        let end = Turn { number: turns.len(), client: 0, step: Step::Settle };
        let outcomes = theirs.outcomes.iter().zip(&ours.outcomes);
        for (index, (turn, (theirs, ours))) in turns.iter().chain([&end]).zip(outcomes).enumerate() {
            let differs = theirs != ours && !differences::is_known(self.version, &turn.step, theirs, ours);
            // A watch that missed events is an error even if both servers agree.
            if differs || (matches!(turn.step, Step::Settle) && !ours.is_empty()) {
                let step = script(std::slice::from_ref(turn));
                let text = format!("{step}\n  etcd:  {theirs}\n  Xebec: {ours}");
                return Some(Difference { turns: (index + 1).min(turns.len()), text });
            }
        }

        let mut events = theirs.journal.iter().zip(&ours.journal);
        if let Some((theirs, ours)) = events.find(|(theirs, ours)| theirs != ours) {
            return Some(Difference {
                turns: turns.len(),
                text: format!("an event\n  etcd:  {theirs}\n  Xebec: {ours}"),
            });
        }

        let theirs = theirs.journal.len();
        let ours = ours.journal.len();
        let text = || format!("etcd had {theirs} events, Xebec {ours}");
        (theirs != ours).then(|| Difference { turns: turns.len(), text: text() })
    }
}

fn number_from(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is no number: {text}")))
}

/// The seeds of a run, each for the first pair that is free.
struct Seeds {
    next: Cell<u64>,
    /// Those before this one are played in any case, others while there is time.
    end: u64,
    deadline: Instant,
}

impl Seeds {
    fn take(&self) -> Option<u64> {
        let seed = self.next.get();
        let is_due = seed < self.end || Instant::now() < self.deadline;
        is_due.then(|| self.next.replace(seed + 1))
    }
}

/// A sequence that its servers answer differently.
struct Found<'p> {
    pair: &'p Pair,
    seed: u64,
    turns: Vec<Turn>,
    difference: Difference,
}

async fn play<'p>(pair: &'p Pair, seeds: &Seeds) -> Result<(), Found<'p>> {
    while let Some(seed) = seeds.take() {
        let turns = Generator::new(seed, pair.version).sequence(STEPS);
        if let Some(difference) = pair.compare(&turns).await {
            return Err(Found { pair, seed, turns, difference });
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_sequences_match_etcd() {
    if !crate::differential::server::has_etcd() {
        return;
    }

    let replayed = number_from("XEBEC_DIFFERENTIAL_SEED");
    let seconds = number_from("XEBEC_DIFFERENTIAL_SECONDS").unwrap_or(SECONDS_DEFAULT);
    let (first, sequences, seconds, pairs) = match replayed {
        Some(seed) => (seed, 1, 0, 1),
        None => (FIRST_SEED, SEQUENCES_MIN, seconds, PAIRS),
    };

    let pairs = join_all((0..pairs).map(|_| Pair::start(&["--bcrypt-cost=4"]))).await;
    let (major, minor) = pairs[0].version;
    println!("etcd {major}.{minor}: {}", server::etcd_binary().display());

    let deadline = Instant::now() + Duration::from_secs(seconds);
    let seeds = Seeds { next: Cell::new(first), end: first + sequences, deadline };
    let played = try_join_all(pairs.iter().map(|pair| play(pair, &seeds))).await;

    if let Err(Found { pair, seed, turns, difference }) = played {
        println!("seed {seed}: {}", difference.text);
        let (shortest, difference) = shrink::shrink(pair, turns, difference).await;
        panic!(
            "seed {seed} (XEBEC_DIFFERENTIAL_SEED={seed} replays it): {}\nshortest sequence:\n{}",
            difference.text,
            script(&shortest)
        );
    }

    println!("{} sequences of {STEPS} steps, no difference", seeds.next.get() - first);
}
