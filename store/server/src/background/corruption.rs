//! Consistency check: members compare their state at the same log position, through replicated cluster records.
//!
//! The leader periodically chooses a revision, at which every member knows the digest of its live keys, and a range of
//! all replicated state (history, leases, users, roles and so on), which every member hashes as of the log entry that
//! carries the choice. Each member publishes its results and compares them with the others'. A member that differs from
//! the majority raises CORRUPT and stops serving, also after a restart while the alarm is active.
//!
//! Digests detect a divergent apply in the next round. Range hashes detect on-disk changes and cover what the digests
//! omit, when the scan reaches them: see [`HASH_RANGE_BYTES`].

mod comparison;
mod program;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};
use tokio::time::Instant;
use xebec_store_core::{Alarm, AlarmKind, Command, ReadView, Revision};
use xebec_store_disk::{DiskError, Scrub, View};
use xebec_store_raft::{COMPARISON_RECORD, MemberId, blocking, periodic_yield};

use crate::context::Context;
use comparison::{Choice, Comparison, Published, Reading, Verdict, compare_digests, compare_readings};

/// Interval between rounds. A round of three members costs four small log entries.
const CHOICE_INTERVAL: Duration = Duration::from_secs(5);
/// Rounds skipped in a row while little is written, which leaves one per minute.
const CHOICES_PASSED_OVER_MAX: u32 = 11;
/// Revisions that are worth a round. The heartbeats of an idle Kubernetes cluster cost less than checking them every time would.
const ROUND_REVISIONS_MIN: i64 = 1_000;
/// For this long after a member's return any write is worth one: files are most often changed while their member is down.
const AFTER_RETURN: Duration = Duration::from_secs(60);
/// Bytes that each member hashes per round: a few milliseconds of CPU. A small keyspace is covered
/// in every round. A GiB takes 1,024 rounds, plus four per thousand versions from before the last compaction.
const HASH_RANGE_BYTES: u64 = 1024 * 1024;
/// How long hashing yields to other threads. All members hash at the same time, so every quorum is affected.
const YIELD_TIME_MAX: Duration = Duration::from_millis(100);
/// Interval of publishing and comparing, which all members must finish before the next round. Costs a few reads.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const PREFIX: &str = "digest/member/";

/// The error message for a failed full scan.
pub(super) fn explain(scrub: &Scrub) -> String {
    format!(
        "this member's data is corrupt: at revision {} the digest of the live keys is {:016x}, expected {:016x}",
        scrub.revision, scrub.found, scrub.kept
    )
}

/// Runs the consistency check, and a full scan of the live keys every `pass_interval` unless that is 0. If this
/// member's alarm is active, it stops serving as soon as this is called, before the future is polled, until the alarm's
/// state is confirmed.
pub(crate) fn run(context: Context, pass_interval: Duration) -> impl Future<Output = ()> + Send {
    let own = Alarm { member: context.member.id(), kind: AlarmKind::Corrupt };
    context.health.suspect.store(is_raised(&context, own), Ordering::Relaxed);
    compare(context, own, pass_interval)
}

async fn compare(context: Context, own: Alarm, pass_interval: Duration) {
    let mut was_raised = was_corrupt_before_start(&context, own).await;
    if was_raised {
        mark_corrupt(
            &context,
            "this member's data was found corrupt before the restart, and its CORRUPT alarm is still active",
        );
    }

    let mut last_pass = Instant::now();
    let mut last_choice = Instant::now();
    let mut last_offer = None;
    let mut passed_over = 0;
    let mut checker = ConsistencyChecker::default();

    loop {
        context.member.poll_tick(POLL_INTERVAL).await;

        if context.health.is_corrupt() {
            // The marked view is no longer compared, and would only pin old data on disk.
            drop(context.member.keyspace().take_marked());
            // Raise the alarm only once. After the operator disarms it, a restart makes this member serve again.
            was_raised = was_raised || is_raised(&context, own) || raise(&context, own).await;

            if last_offer.is_none_or(|at| is_due(at, CHOICE_INTERVAL)) {
                step_down(&context).await;
                last_offer = Some(Instant::now());
            }
            continue;
        }

        if !pass_interval.is_zero() && is_due(last_pass, pass_interval) {
            pass(&context).await;
            last_pass = Instant::now();
        }

        if is_due(last_choice, CHOICE_INTERVAL) {
            passed_over = choose(&context, passed_over).await;
            last_choice = Instant::now();
        }

        checker.look(&context).await;
    }
}

/// Whether this poll is the nearest to the end of the interval, or a later one.
pub(super) fn is_due(last: Instant, interval: Duration) -> bool {
    last.elapsed() + POLL_INTERVAL / 2 >= interval
}

async fn pass(context: &Context) {
    let keyspace = context.member.keyspace().clone();
    match log_read_error(blocking(move || keyspace.scrub()).await) {
        Some(scrub) if scrub.kept == scrub.found => {
            tracing::info!(revision = scrub.revision.0, "corruption check of the live keys passed");
        }
        Some(scrub) => mark_corrupt(context, &explain(&scrub)),
        None => {}
    }
}

/// Transfers leadership: a leader's data determines write responses and the snapshots sent to followers.
pub(super) async fn step_down(context: &Context) {
    let is_sound = |member| {
        let published: Option<Published> = read(&context.member.keyspace().view(), &member_name(member));
        let is_damaged = published.is_some_and(|published| published.is_damaged);
        !is_damaged && !is_raised(context, Alarm { member, kind: AlarmKind::Corrupt })
    };
    if context.member.leads()
        && let Some(successor) = context.member.successor_with_free_space(is_sound)
        && let Err(error) = context.member.move_leader(successor).await
    {
        tracing::warn!(%error, "failed to transfer leadership away from this corrupt member");
    }
}

/// On the leader, starts a round if enough was written or enough rounds were skipped. Returns the new number of
/// skipped rounds.
async fn choose(context: &Context, passed_over: u32) -> u32 {
    let view = context.member.keyspace().view();
    let revision = view.current_revision().0;
    let last: Option<Choice> = read(&view, COMPARISON_RECORD);
    let since_return = context.member.since_a_member_returned();
    let is_news = last.as_ref().is_none_or(|last| is_worth_a_round(revision - last.revision, since_return));
    if !context.member.leads() || (!is_news && passed_over < CHOICES_PASSED_OVER_MAX) {
        return passed_over.saturating_add(1);
    }
    // Continue after the previous range, and wrap around at the end.
    let from = last.and_then(|last| last.stretch?.to).unwrap_or_default();
    let stretch =
        log_read_error(blocking(move || view.hash_range(from, HASH_RANGE_BYTES, periodic_yield(YIELD_TIME_MAX))).await);
    record(context, COMPARISON_RECORD.to_owned(), &Choice { revision, stretch }).await;
    0
}

fn is_worth_a_round(new_revisions: i64, since_return: Duration) -> bool {
    new_revisions >= if since_return < AFTER_RETURN { 1 } else { ROUND_REVISIONS_MIN }
}

/// Unwraps a read and logs its error. The keyspace has already recorded any corruption: see [`damage`](super::damage).
fn log_read_error<T, E: std::fmt::Display>(read: Result<Result<T, DiskError>, E>) -> Option<T> {
    match read {
        Ok(Ok(read)) => return Some(read),
        Ok(Err(error)) => tracing::warn!(%error, "failed to read local state; skipping the consistency check"),
        Err(error) => tracing::warn!(%error, "failed to read local state; skipping the consistency check"),
    }
    None
}

/// This member's state in the consistency check.
#[derive(Default)]
struct ConsistencyChecker {
    /// The range hashes of the latest round.
    reading: Option<Reading>,
    /// The record last published. Kept locally because a member with a full disk applies nothing, and would otherwise
    /// publish it repeatedly.
    published: Option<Published>,
    /// The highest number of voters seen to agree, on digests and on range hashes.
    agreeing: usize,
    agreeing_readings: usize,
}

impl ConsistencyChecker {
    /// Publishes this member's results and compares the others'.
    async fn look(&mut self, context: &Context) {
        if let Some(marked) = context.member.keyspace().take_marked() {
            self.reading = read_through(marked).await;
        }
        let view = context.member.keyspace().view();
        let Some(Choice { revision, .. }) = read(&view, COMPARISON_RECORD) else { return };
        // A member that just started or installed a snapshot lacks this digest, and joins the next round.
        let Some(digest) = context.member.keyspace().digest_at(Revision(revision)) else { return };
        let is_damaged = context.member.keyspace().damage().is_some();
        let own = Published { revision, digest, reading: self.reading.clone(), is_damaged };
        self.publish(context, &view, &own).await;
        self.compare(context, &own);
    }

    async fn publish(&mut self, context: &Context, view: &View, own: &Published) {
        let name = member_name(context.member.id());
        if self.published.as_ref() == Some(own) || read::<Published>(view, &name).as_ref() == Some(own) {
            return;
        }
        if record(context, name, own).await {
            self.published = Some(own.clone());
        }
    }

    fn compare(&mut self, context: &Context, own: &Published) {
        let view = context.member.keyspace().view();
        let cluster_members = context.member.cluster_members();
        let voters: Vec<MemberId> =
            cluster_members.members().iter().filter(|it| !it.is_learner).map(|it| it.id).collect();
        let published: Vec<(MemberId, Published)> =
            voters.iter().filter_map(|id| Some((*id, read(&view, &member_name(*id))?))).collect();
        let agreeing = act_on(context, &compare_digests(own, &published, voters.len()));
        if agreeing > self.agreeing && agreeing > 1 {
            tracing::info!(revision = own.revision, members = agreeing, "consistency check passed: digests match");
        }
        self.agreeing = self.agreeing.max(agreeing);
        let Some(reading) = &own.reading else { return };
        let agreeing = act_on(context, &compare_readings(reading, &published, voters.len()));
        if agreeing > self.agreeing_readings && agreeing > 1 {
            tracing::info!(index = reading.index, members = agreeing, "consistency check passed: range hashes match");
        }
        self.agreeing_readings = self.agreeing_readings.max(agreeing);
    }
}

/// Hashes the chosen range in the view marked at the entry that chose it.
async fn read_through(marked: Arc<View>) -> Option<Reading> {
    let stretch = read::<Choice>(&marked, COMPARISON_RECORD)?.stretch?;
    let index = marked.position()?.index;
    let sums = log_read_error(blocking(move || marked.range_hashes(&stretch, periodic_yield(YIELD_TIME_MAX))).await)?;
    let program = blocking(program::own_name).await.map_err(|error| error.to_string());
    match program.and_then(|name| name.map_err(ToString::to_string)) {
        Ok(program) => Some(Reading { index, version: program.to_owned(), sums }),
        Err(reason) => {
            tracing::debug!(reason, "failed to identify this build; range hashes are not compared");
            None
        }
    }
}

/// Acts on a comparison's verdict; returns the number of agreeing voters.
fn act_on(context: &Context, comparison: &Comparison) -> usize {
    match comparison.verdict {
        Verdict::Sound => {}
        Verdict::OthersDiffer => {
            tracing::error!(
                found = comparison.found,
                "consistency check failed: another member's data differs from the majority"
            );
        }
        Verdict::Differs => mark_corrupt(context, &format!("this member's data is corrupt: {}", comparison.found)),
    }
    comparison.agreeing
}

fn member_name(id: MemberId) -> String {
    format!("{PREFIX}{id:016x}")
}

/// Stops serving clients.
fn mark_corrupt(context: &Context, reason: &str) {
    let member = format!("{:x}", context.member.id());
    tracing::error!(
        member,
        reason,
        "data corruption detected, no longer serving clients; remove this member, empty its data directory and \
         add it again (restore a single-member cluster from a snapshot), then disarm its CORRUPT alarm"
    );
    context.health.corrupt().cancel();
}

fn is_raised(context: &Context, own: Alarm) -> bool {
    context.member.keyspace().view().alarms().contains(&own)
}

/// Whether this member's alarm was active before the start. A restart does not fix corruption.
async fn was_corrupt_before_start(context: &Context, own: Alarm) -> bool {
    // The latest committed entries, which may raise or disarm the alarm, may not be applied yet.
    while context.member.linearizable().await.is_err() {
        context.member.poll_tick(POLL_INTERVAL).await;
    }
    let was_corrupt_before_start = is_raised(context, own);
    context.health.suspect.store(was_corrupt_before_start, Ordering::Relaxed);
    was_corrupt_before_start
}

/// Raises the alarm; returns whether that succeeded.
async fn raise(context: &Context, own: Alarm) -> bool {
    let raised = context.member.propose(Command::AlarmActivate(own)).await;
    if let Err(error) = &raised {
        tracing::warn!(%error, "failed to raise the CORRUPT alarm; retrying");
    }
    matches!(raised, Ok(Ok(_)))
}

fn read<T: DeserializeOwned>(view: &View, name: &str) -> Option<T> {
    view.cluster_record(name).ok().flatten().and_then(|value| serde_json::from_slice(&value).ok())
}

/// Sets a cluster record; returns whether that succeeded.
async fn record(context: &Context, name: String, value: &impl Serialize) -> bool {
    let Ok(value) = serde_json::to_vec(value) else { return false };
    let command = Command::SetClusterRecord { name, value: Some(value.into()) };
    let recorded = context.member.propose(command).await;
    if let Err(error) = &recorded {
        tracing::debug!(%error, "failed to publish a consistency check record; retrying");
    }
    matches!(recorded, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_writes_start_a_round_only_after_a_member_has_returned() {
        assert!(is_worth_a_round(1, Duration::ZERO));
        assert!(!is_worth_a_round(0, Duration::ZERO));
        assert!(!is_worth_a_round(ROUND_REVISIONS_MIN - 1, AFTER_RETURN));
        assert!(is_worth_a_round(ROUND_REVISIONS_MIN, AFTER_RETURN));
    }
}
