//! Write latency in alternating windows with and without a compaction.
//!
//! A single pair of windows says little: on a shared host, the p99 of two idle windows may differ by more than a
//! compaction adds. So the history is compacted in steps, as kube-apiserver does, and medians are compared.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use xebec_machine::ProcessorTime;
use xebec_proto::etcdserverpb::{CompactionRequest, kv_client::KvClient};

use super::{
    bulk::Bulk,
    findings::Findings,
    sizes::Sizes,
    steady::{Steady, Window},
    trial::Side,
};
use crate::members::{MEMBERS, Members};

/// Keys that the history is about.
const KEYS: u64 = 20_000;
/// Puts in a transaction: few, as Kubernetes has them; a revision of a hundred changes is another case.
const OPERATIONS: u64 = 4;
/// The delay between the load and the first window, for background compactions.
const AFTER_LOAD: Duration = Duration::from_secs(20);
/// How many versions a member has removed since its start.
const REMOVED: &str = "etcd_debugging_mvcc_db_compaction_keys_total";
/// Longest wait for the versions of one compaction to be gone.
const REMOVAL_LIMIT: Duration = Duration::from_secs(900);
/// The poll interval.
const LOOK_PAUSE: Duration = Duration::from_secs(1);
/// Measurement continues this long after a removal, while deletions are flushed and tables are compacted and deleted.
const AFTER_REMOVAL: Duration = Duration::from_secs(5);
/// The delay before the next window, so that it does not include freeing those tables.
const BETWEEN_TURNS: Duration = Duration::from_secs(5);

/// A window without a compaction, and the one after it, which began with one.
struct Turn {
    without: Window,
    with: Window,
    /// From the compaction until every member is done with it. The last one is not waited for.
    throughout: Option<Window>,
    /// The latency of the Compact request.
    answered: Duration,
}

/// Runs the scenario.
///
/// # Errors
/// If a request other than a background put fails, or old versions are not removed.
pub async fn run(side: &Side<'_>, sizes: &Sizes) -> Result<Findings> {
    let members = side.start(MEMBERS).await?;
    let everywhere: Vec<usize> = (0..MEMBERS).collect();
    let compactions = sizes.compactions.get();
    let revisions_each = sizes.history_versions / OPERATIONS;
    let puts = KEYS + compactions * revisions_each * OPERATIONS;
    let bulk = Bulk { puts, operations: OPERATIONS, ..Bulk::new("history/", KEYS, sizes.loaded_value_bytes) };
    bulk.load(&members, &everywhere).await?;
    let loaded = members.status(members.leader().await?).await?.header.context("a status without a header")?.revision;
    let mut steady = Steady::start(&members, &everywhere, sizes.steady_rate)?;
    steady.watch(AFTER_LOAD).await?;

    let mut turns = Vec::new();
    for number in 1..=compactions {
        let at_first = ProcessorTime::now()?;
        let without = steady.watch(sizes.window()).await?;
        let between = ProcessorTime::now()?;
        let revision = loaded - i64::try_from((compactions - number) * revisions_each)?;
        let from = Instant::now();
        let request = CompactionRequest { revision, physical: sizes.physical };
        KvClient::new(members.connect(0)?).compact(request).await?;
        let answered = from.elapsed();
        tokio::time::sleep(sizes.window().saturating_sub(answered)).await;
        let with = steady.window(from, Instant::now()).await?;
        eprintln!(
            "    compaction {number} of {compactions}: p99 {:.1?} without, {:.1?} with; CPU steal {:.1} % and \
             {:.1} %",
            without.p99,
            with.p99,
            between.stolen_percent_since(at_first),
            ProcessorTime::now()?.stolen_percent_since(between)
        );
        let mut throughout = None;
        if number < compactions {
            wait_until_removed(&members, number * revisions_each * OPERATIONS).await?;
            let p99 = throughout.insert(steady.window(from, Instant::now()).await?).p99;
            let stolen = ProcessorTime::now()?.stolen_percent_since(between);
            eprintln!("      until all is removed, {:.0?}: p99 {p99:.1?}; CPU steal {stolen:.1} %", from.elapsed());
            tokio::time::sleep(BETWEEN_TURNS).await;
        }
        turns.push(Turn { without, with, throughout, answered });
    }
    steady.end().await?;
    Ok(judge(&turns))
}

/// Waits until every member has removed so many versions, so that the next window is without a compaction.
async fn wait_until_removed(members: &Members, versions: u64) -> Result<()> {
    let started = Instant::now();
    for number in 0..members.count() {
        while members.metric(number, REMOVED).await? < versions as f64 {
            ensure!(started.elapsed() < REMOVAL_LIMIT, "old versions are still there after {REMOVAL_LIMIT:?}");
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }
    tokio::time::sleep(AFTER_REMOVAL).await;
    Ok(())
}

fn judge(turns: &[Turn]) -> Findings {
    let millis = |time: Duration| time.as_secs_f64() * 1_000.0;
    let of_turns = |figure: &dyn Fn(&Turn) -> f64| turns.iter().map(figure).collect::<Vec<_>>();

    let mut found = Findings::default();
    found.add("Compact latency, median", "ms", median(of_turns(&|turn| millis(turn.answered))));
    found.add("write p50 without, median", "ms", median(of_turns(&|turn| millis(turn.without.p50))));
    found.add("write p50 with, median", "ms", median(of_turns(&|turn| millis(turn.with.p50))));

    let without = of_turns(&|turn| millis(turn.without.p99));
    found.add("write p99 without, median", "ms", median(without.clone()));
    found.add("write p99 with, median", "ms", median(of_turns(&|turn| millis(turn.with.p99))));

    let ratios = of_turns(&|turn| turn.with.p99.div_duration_f64(turn.without.p99));
    found.add("p99 with / without, median", "", median(ratios.clone()));
    found.add("p99 with / without, at most", "", most(ratios));
    let throughout = turns.iter().filter_map(|turn| Some(turn.throughout?.p99.div_duration_f64(turn.without.p99)));
    if let Some(most) = throughout.reduce(f64::max) {
        found.add("p99 until all is removed / without, at most", "", most);
    }

    if turns.len() > 1 {
        // The host's own noise.
        let ratios = without.windows(2).map(|pair| pair[0].max(pair[1]) / pair[0].min(pair[1]));
        found.add("p99 of two windows without, larger / smaller, at most", "", most(ratios));
    }

    found.add("longest gap without", "ms", most(of_turns(&|turn| millis(turn.without.gap))));
    found.add("longest gap with", "ms", most(of_turns(&|turn| millis(turn.with.gap))));
    found.add("failed writes", "", turns.iter().map(|turn| turn.without.failed + turn.with.failed).sum::<u64>() as f64);
    found
}

/// Requires at least one value.
fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_unstable_by(f64::total_cmp);
    figures[(figures.len() - 1) / 2].midpoint(figures[figures.len() / 2])
}

fn most(figures: impl IntoIterator<Item = f64>) -> f64 {
    figures.into_iter().fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(p99_millis: u64) -> Window {
        Window { p99: Duration::from_millis(p99_millis), ..Window::default() }
    }

    fn turn(without: u64, with: u64) -> Turn {
        Turn { without: window(without), with: window(with), throughout: None, answered: Duration::ZERO }
    }

    fn judged(p99s_millis: &[(u64, u64)]) -> Findings {
        judge(&p99s_millis.iter().map(|&(without, with)| turn(without, with)).collect::<Vec<_>>())
    }

    #[test]
    fn compaction_cost_after_its_window_is_reported() {
        let found = judge(&[Turn { throughout: Some(window(12)), ..turn(4, 4) }, turn(4, 4)]);
        assert_eq!(found.of("p99 with / without, at most"), Some(1.0));
        assert_eq!(found.of("p99 until all is removed / without, at most"), Some(3.0));
    }

    #[test]
    fn one_slow_window_is_reported_but_not_attributed_to_compaction() {
        let found = judged(&[(4, 5), (4, 40), (12, 6), (4, 5)]);
        assert_eq!(found.of("p99 with / without, median"), Some(1.25));
        assert_eq!(found.of("p99 with / without, at most"), Some(10.0));
        assert_eq!(found.of("p99 of two windows without, larger / smaller, at most"), Some(3.0));
    }

    #[test]
    fn compaction_cost_is_visible_while_the_host_slows_down() {
        let found = judged(&[(2, 4), (4, 8), (8, 16)]);
        assert_eq!(found.of("p99 with / without, median"), Some(2.0));
    }
}
