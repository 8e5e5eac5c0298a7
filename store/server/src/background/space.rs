//! Monitors this member's disk space and quota.
//!
//! A nearly full disk affects only its member while a quorum has free space. The member publishes its state, and the
//! leader decides for the cluster: see [`nospace`](super::nospace).

use std::{io, path::PathBuf, sync::atomic::Ordering, time::Duration};

use tokio::time::{Instant, sleep};
use xebec_store_core::{Alarm, AlarmKind, Command, ReadView, Revision};
use xebec_store_raft::{DiskSpace, Reserve, blocking, low_disk_space_command};

use super::nospace::NoSpaceMonitor;
use crate::context::Context;

/// Interval of disk measurements.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The same while no member lacks space, and this one has far more than it could write in that time.
const AMPLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const AMPLE_BYTES_MIN: u64 = 2 << 30;
/// Polls between reclaims while the alarm is active (10 s). A RocksDB compaction that lacked space may fit by now, and
/// the reclaim is free if there is nothing to compact.
const LOOKS_PER_RECLAIM: u32 = 50;
/// One deletion may use this fraction (1/n) of the free space, reserve included. RocksDB compactions need the rest.
const DELETION_SPARE_PART: u64 = 4;
/// Free space below which a disk is nearly full; on a small disk, 1/[`MARGIN_DISK_PART`] of it. Pending proposals,
/// flushes and compactions must fit in this margin.
const MARGIN_BYTES_MAX: u64 = 128 << 20;
const MARGIN_DISK_PART: u64 = 8;
/// The alarm clears below this percentage of the quota. The hysteresis prevents flapping.
const QUOTA_CLEAR_PERCENT: u64 = 90;
/// Minimum duration of an alarm, so that a rejected client can see it and may disarm it manually.
const ALARM_MIN: Duration = Duration::from_secs(5);
/// A disk stops being nearly full when this percentage of the margin is free, plus the reserve.
const MARGIN_CLEAR_PERCENT: u64 = 150;

/// Minimum duration of the nearly-full state. RocksDB compactions take and free space every few seconds, and leadership
/// would flap with them. While the state stops the cluster's writes, it lasts only [`ALARM_MIN`].
const SHORT_MIN: Duration = Duration::from_secs(10);

/// The monitor's next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Nothing.
    Rest,
    /// Release the reserve: there is hardly any space for deletions and compaction.
    GiveUpReserve,
    /// Allocate the reserve.
    TakeReserve,
    /// Allocate the startup reserve. This comes last, because accepting writes matters more.
    TakeStartReserve,
    /// Publish that this disk is nearly full.
    TellShort,
    /// Publish that this disk has free space again.
    TellRoom,
    /// Clear this member's NOSPACE alarm.
    Clear,
}

/// The inputs of [`decide`].
#[derive(Debug, Clone, Copy)]
struct Facts {
    disk: DiskSpace,
    /// Whether the nearly-full state is published, and for how long if this process did so.
    is_told: bool,
    told_for: Option<Duration>,
    /// Whether the voters that have not published it are a quorum.
    can_take_writes: bool,
    /// Whether this member's alarm is active, and whether this member caused it.
    is_raised: bool,
    is_own: bool,
    is_just_raised: bool,
    is_within_quota: bool,
}

/// Free bytes below which this disk counts as full.
fn margin_bytes(disk: &DiskSpace) -> u64 {
    MARGIN_BYTES_MAX.min(disk.total_bytes / MARGIN_DISK_PART)
}

fn decide(facts: &Facts) -> Step {
    let Facts { disk, is_told, told_for, can_take_writes, is_raised, is_own, is_just_raised, is_within_quota } = *facts;
    let margin = margin_bytes(&disk);
    let reserve = Reserve::size_bytes(disk.total_bytes);

    // First, because the other actions need a quorum.
    if disk.free_bytes < margin / 2 && disk.reserved_bytes > 0 {
        return Step::GiveUpReserve;
    }
    if disk.free_bytes < margin && !is_told {
        return Step::TellShort;
    }

    let plenty = margin / 100 * MARGIN_CLEAR_PERCENT;
    let lacking = reserve.saturating_sub(disk.reserved_bytes);
    let has_room = disk.free_bytes >= plenty + lacking;
    if has_room && lacking > 0 {
        return Step::TakeReserve;
    }

    let short_min = if can_take_writes { SHORT_MIN } else { ALARM_MIN };
    if has_room && is_told && told_for.is_none_or(|told_for| told_for >= short_min) {
        return Step::TellRoom;
    }
    if is_raised && is_own && !is_just_raised && !is_told && is_within_quota {
        return Step::Clear;
    }

    let lacking_to_start = reserve.saturating_sub(disk.start_reserved_bytes);
    if has_room && lacking_to_start > 0 && disk.free_bytes >= plenty + lacking_to_start {
        return Step::TakeStartReserve;
    }

    Step::Rest
}

fn is_below(quota_bytes: Option<u64>, live_bytes: u64) -> bool {
    quota_bytes.is_none_or(|quota| live_bytes < quota / 100 * QUOTA_CLEAR_PERCENT)
}

/// Whether usage is low enough to clear a quota alarm.
pub(super) fn is_within_quota(context: &Context) -> bool {
    let quota_bytes = u64::try_from(context.limits.quota_bytes).ok().filter(|quota| *quota > 0);
    is_below(quota_bytes, context.member.keyspace().view().live_bytes())
}

/// Proposes a command; returns whether it was applied. The caller retries at the next poll.
pub(super) async fn propose(context: &Context, command: Command) -> bool {
    match context.member.propose(command).await {
        Ok(Ok(_)) => true,
        Ok(Err(refusal)) => {
            tracing::warn!(%refusal, "disk space update rejected");
            false
        }
        Err(error) => {
            tracing::debug!(%error, "failed to publish the disk space state; retrying");
            false
        }
    }
}

/// Monitors disk space and quota.
pub(super) async fn run(context: Context, data_dir: PathBuf) {
    let own = Alarm { member: context.member.id(), kind: AlarmKind::NoSpace };
    let reclaimed = context.member.keyspace().view().compacted_revision();
    let reserve = Reserve::of(&data_dir);
    let nospace_monitor = NoSpaceMonitor::default();
    let told = None;
    let told_short_at = None;
    let clear_at = None;
    let space = Space { reserve, own, told, told_short_at, clear_at, count: 0, reclaimed, context: context.clone() };
    tokio::join!(find_old_alarm(&context, own), space.watch(nospace_monitor));
}

/// Adopts an alarm raised before a restart, so that this member clears it. The alarm may be in the Raft log only,
/// because the keyspace reopens at its last flush.
async fn find_old_alarm(context: &Context, own: Alarm) {
    while context.member.linearizable().await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    if context.member.keyspace().view().alarms().contains(&own) {
        context.health.note_no_space();
    }
}

struct Space {
    context: Context,
    reserve: Reserve,
    own: Alarm,
    /// The state last published. Kept locally because a member with a full disk applies nothing, not even its own
    /// record.
    told: Option<bool>,
    told_short_at: Option<Instant>,
    /// While this member's alarm is active, the earliest time to clear it.
    clear_at: Option<Instant>,
    count: u32,
    /// The compaction after which space was last reclaimed.
    reclaimed: Revision,
}

impl Space {
    async fn watch(mut self, mut nospace_monitor: NoSpaceMonitor) {
        loop {
            self.look().await;
            nospace_monitor.look(&self.context).await;
            self.context.member.poll_tick(self.poll_interval()).await;
        }
    }

    fn poll_interval(&self) -> Duration {
        let is_ample = self.context.health.available_bytes().is_some_and(|bytes| bytes >= AMPLE_BYTES_MIN)
            && self.clear_at.is_none()
            && self.context.member.cluster_members().voters_low_on_space().next().is_none();
        if is_ample { AMPLE_POLL_INTERVAL } else { POLL_INTERVAL }
    }

    async fn look(&mut self) {
        self.count = self.count.wrapping_add(1);
        let disk = match self.measure().await {
            Ok(disk) => disk,
            Err(error) => {
                tracing::warn!(%error, "failed to read disk usage");
                return;
            }
        };

        let member = &self.context.member;
        let health = &self.context.health;
        let spare_bytes = (disk.free_bytes + disk.reserved_bytes) / DELETION_SPARE_PART;
        health.spare_bytes.store(spare_bytes, Ordering::Relaxed);
        health.available_bytes.store(disk.free_bytes.saturating_sub(margin_bytes(&disk)), Ordering::Relaxed);

        let is_raised = member.keyspace().view().alarms().contains(&self.own);
        self.clear_at = is_raised.then(|| self.clear_at.unwrap_or_else(|| Instant::now() + ALARM_MIN));

        // A large value may be rejected while small ones fit. Require less usage, or the alarm would flap.
        let is_less = member.keyspace().view().live_bytes() < health.full_at_bytes.load(Ordering::Relaxed);
        let facts = Facts {
            disk,
            is_told: self.told.unwrap_or_else(|| member.cluster_members().is_low_on_space(member.id())),
            told_for: self.told_short_at.map(|at| at.elapsed()),
            can_take_writes: member.cluster_members().can_take_writes(),
            is_raised,
            is_own: health.no_space_raised.load(Ordering::Relaxed),
            is_just_raised: self.clear_at.is_some_and(|at| Instant::now() < at),
            is_within_quota: is_less && is_within_quota(&self.context),
        };

        self.reclaim(&facts);
        if let Err(error) = self.act(decide(&facts), &disk).await {
            tracing::warn!(%error, "failed to update the disk reserve");
        }
    }

    async fn measure(&self) -> io::Result<DiskSpace> {
        let reserve = self.reserve.clone();
        blocking(move || reserve.measure()).await?
    }

    /// Reclaims space eagerly, so that deleting and compacting to clear NOSPACE does not wait for RocksDB's own
    /// schedule.
    fn reclaim(&mut self, facts: &Facts) {
        let keyspace = self.context.member.keyspace();
        let compacted = keyspace.view().compacted_revision();
        // While writes continue RocksDB always has work, so reclaim only after an etcd compaction.
        let is_due = compacted != self.reclaimed || (facts.is_raised && self.count.is_multiple_of(LOOKS_PER_RECLAIM));
        if (facts.is_raised || facts.is_told) && is_due && keyspace.is_clean() {
            self.context.member.purge_log_soon();
            super::reclaim(&self.context);
            self.reclaimed = compacted;
        }
    }

    async fn act(&mut self, step: Step, disk: &DiskSpace) -> io::Result<()> {
        let free_bytes = disk.free_bytes;
        let reserve = self.reserve.clone();
        match step {
            Step::Rest => Ok(()),
            Step::GiveUpReserve => blocking(move || reserve.give_up()).await?,
            Step::TakeReserve => blocking(move || reserve.take()).await?,
            Step::TakeStartReserve => blocking(move || reserve.take_for_start()).await?,
            Step::TellShort => {
                // If the leader raises an alarm for this disk, this member must clear it.
                self.context.health.note_no_space();
                if self.tell(true).await {
                    self.told_short_at = Some(Instant::now());
                    tracing::warn!(free_bytes, "disk nearly full; free disk space, writes stop when no quorum has any");
                }
                Ok(())
            }
            Step::TellRoom => {
                if self.tell(false).await {
                    // The same if the state was published before a restart.
                    self.context.health.note_no_space();
                    // The state has had its minimum duration. The alarm, perhaps first seen after a restart, adds none.
                    self.clear_at = Some(Instant::now());
                    tracing::info!(free_bytes, "disk has free space again");
                }
                Ok(())
            }
            Step::Clear => {
                if propose(&self.context, Command::AlarmDeactivate(self.own)).await {
                    self.context.health.no_space_raised.store(false, Ordering::Relaxed);
                    tracing::info!(free_bytes, "NOSPACE alarm cleared: space is available again");
                }
                Ok(())
            }
        }
    }

    async fn tell(&mut self, is_short: bool) -> bool {
        let is_done = propose(&self.context, low_disk_space_command(self.own.member, is_short)).await;
        if is_done {
            self.told = Some(is_short);
        }
        is_done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn facts(free_mib: u64, reserved_mib: u64) -> Facts {
        // Margin 32 MiB, reserves of 16 MiB each.
        let reserved = reserved_mib * MIB;
        let disk = DiskSpace {
            total_bytes: 256 * MIB,
            free_bytes: free_mib * MIB,
            reserved_bytes: reserved,
            start_reserved_bytes: 16 * MIB,
        };
        Facts {
            disk,
            is_told: false,
            told_for: None,
            can_take_writes: true,
            is_raised: false,
            is_own: true,
            is_just_raised: false,
            is_within_quota: true,
        }
    }

    #[test]
    fn a_filling_disk_is_published_and_then_releases_its_reserve() {
        assert_eq!(decide(&facts(200, 0)), Step::TakeReserve);
        assert_eq!(decide(&facts(200, 16)), Step::Rest);
        assert_eq!(decide(&facts(31, 16)), Step::TellShort);
        assert_eq!(decide(&facts(15, 16)), Step::GiveUpReserve, "the others may not answer");
        let told = |free, reserved| Facts { is_told: true, is_raised: true, ..facts(free, reserved) };
        assert_eq!(decide(&told(31, 16)), Step::Rest);
        assert_eq!(decide(&told(15, 16)), Step::GiveUpReserve);
        assert_eq!(decide(&told(15, 0)), Step::Rest);
        assert_eq!(decide(&told(63, 0)), Step::Rest, "not yet enough for the reserve too");
        assert_eq!(decide(&told(65, 0)), Step::TakeReserve);
        assert_eq!(decide(&told(49, 16)), Step::TellRoom);
    }

    #[test]
    fn free_space_is_published_sooner_while_writes_are_stopped() {
        let after = |seconds, can_take_writes| {
            let told_for = Some(Duration::from_secs(seconds));
            decide(&Facts { is_told: true, told_for, can_take_writes, ..facts(49, 16) })
        };

        assert_eq!([after(9, true), after(10, true)], [Step::Rest, Step::TellRoom]);
        assert_eq!([after(4, false), after(5, false)], [Step::Rest, Step::TellRoom]);
    }

    #[test]
    fn an_alarm_is_cleared_with_free_disk_space_and_quota() {
        let raised = Facts { is_raised: true, ..facts(40, 16) };
        assert_eq!(decide(&raised), Step::Clear);
        assert_eq!(decide(&Facts { is_own: false, ..raised }), Step::Rest, "an operator's alarm stays");
        assert_eq!(decide(&Facts { is_just_raised: true, ..raised }), Step::Rest, "somebody may want to see it");
        assert_eq!(decide(&Facts { is_within_quota: false, ..raised }), Step::Rest);
        assert_eq!(decide(&Facts { is_told: true, ..raised }), Step::Rest, "the leader knows whether that matters");
        let below = [999, 900, 899].map(|live_bytes| is_below(Some(1000), live_bytes));
        assert_eq!((below, is_below(None, u64::MAX)), ([false, false, true], true));
    }

    #[test]
    fn the_startup_reserve_is_allocated_last() {
        let without = |facts: Facts| Facts { disk: DiskSpace { start_reserved_bytes: 0, ..facts.disk }, ..facts };
        assert_eq!(decide(&without(facts(200, 0))), Step::TakeReserve);
        assert_eq!(decide(&without(Facts { is_told: true, ..facts(65, 16) })), Step::TellRoom);
        assert_eq!(decide(&without(Facts { is_raised: true, ..facts(65, 16) })), Step::Clear);
        assert_eq!(decide(&without(facts(65, 16))), Step::TakeStartReserve);
        assert_eq!(decide(&without(facts(63, 16))), Step::Rest, "writes need the room more");
    }
}
