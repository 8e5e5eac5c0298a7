//! A member whose data diverges from its cluster's although all its checksums are valid: does it keep serving?
//!
//! To create the divergence, the members are stopped and their directories backed up. They restart, commit one value,
//! and stop. All but one are then restored from the backups and commit a different value at the same revision and Raft
//! term. Raft identifies entries by term and index alone, which suffices only if no member loses state (Raft thesis,
//! 3.5, "Log Matching"). So when the last member returns, its log appears to match the leader's and it accepts later
//! entries. Every file is exactly as a member wrote it.
//!
//! Swapping a directory between two clusters bootstrapped with the same flags would be simpler, and works for etcd,
//! whose IDs derive from the flags. Xebec's do too, but a cluster also records each ID's data directory and rejects any
//! other (`MemberMetadata` in `store/raft`). Here all directories come from one bootstrap.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use tokio::time::timeout;
use xebec_proto::etcdserverpb::{
    AlarmRequest, AlarmType, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, kv_client::KvClient,
    maintenance_client::MaintenanceClient,
};

use super::{findings::Findings, sizes::Sizes, steady::Steady, trial::Side};
use crate::{
    line::{Line, Method},
    members::{MEMBERS, Members},
};

/// The divergent member, and the others.
const DIFFERING: usize = 2;
const OTHERS: [usize; 2] = [0, 1];
const EVERYBODY: [usize; MEMBERS] = [0, 1, 2];
/// The divergent key and its two values, of equal length so that sizes do not differ.
const KEY: &str = "differ";
const DIFFERING_VALUE: &[u8] = b"the differing value";
const COMMON_VALUE: &[u8] = b"the cluster's value";
/// A key that never exists.
const NO_KEY: &str = "differ/none";
/// No-op entries after the divergent value. They absorb the varying number of entries that members write themselves:
/// the other value must lie before the end of the divergent member's log.
const PADDING: u64 = 50;
/// A margin for entries that a member has or lacks beyond its reported index.
const UNSEEN_ENTRIES_MAX: u64 = 10;
/// Attempts to write both values in the same term, since an election may take several terms.
const ATTEMPTS: usize = 10;
/// The delay before the backup. etcd's members agree on the cluster version after four seconds
/// (`monitorVersionInterval`), which would otherwise happen in only one of the histories.
const SETTLING: Duration = Duration::from_secs(10);
/// How long the member is watched.
const LIMIT: Duration = Duration::from_secs(45);
/// A read that takes this long counts as rejected.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// The poll interval.
const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// Every etcd response has a header with the member ID and the revision.
const NO_HEADER: &str = "response has no header";

/// Runs the scenario.
///
/// # Errors
/// If the divergence could not be created, or a required request fails.
pub async fn run(side: &Side<'_>, sizes: &Sizes) -> Result<Findings> {
    let mut found = Findings::default();
    let mut members = side.start(MEMBERS).await?;
    let id = members.status(DIFFERING).await?.header.context(NO_HEADER)?.member_id;
    let parted_at = part(&mut members).await?;

    // Force a new term, since the last one may have had different leaders in the two histories.
    for number in OTHERS {
        members.start_one(number)?;
    }
    for number in OTHERS {
        members.wait_until_writable(number).await?;
    }

    // Members are compared at new revisions.
    let steady = Steady::start(&members, &OTHERS, sizes.steady_rate)?;
    members.start_one(DIFFERING)?;
    let seen = watch(&members, id, parted_at).await?;
    steady.end().await?;
    seen.check()?;

    let flag = |is_so: bool| f64::from(u8::from(is_so));
    found.add("the member serves the differing value after its start", "0 or 1", flag(seen.has_served));
    if let Some(time) = seen.silent_after {
        found.seconds("from its start until it no longer serves it", time);
    }
    found.add("it still serves it at the end", "0 or 1", flag(seen.serves()));
    found.add("a CORRUPT alarm names it", "0 or 1", flag(seen.is_named));
    Ok(found)
}

/// Gives one member a different history that Raft cannot distinguish, and stops all members. Returns the revision of
/// the divergent value.
async fn part(members: &mut Members) -> Result<i64> {
    tokio::time::sleep(SETTLING).await;
    stop(members)?;
    for number in EVERYBODY {
        fs::rename(members.data_dir(number), kept(members, number))?;
    }

    for _ in 0..ATTEMPTS {
        begin_again(members, &EVERYBODY)?;
        let differing = write(members, DIFFERING, DIFFERING_VALUE, PADDING).await.context("the differing value")?;
        stop(members)?;

        begin_again(members, &OTHERS)?;
        let common = write(members, OTHERS[0], COMMON_VALUE, PADDING * 2).await.context("the cluster's value")?;
        stop(members)?;

        if common.hides(&differing) {
            return Ok(differing.revision);
        }
        eprintln!("    retrying: Raft would distinguish {differing:?} from {common:?}");
    }

    bail!("failed to produce two histories that Raft cannot distinguish in {ATTEMPTS} attempts")
}

fn stop(members: &mut Members) -> Result<()> {
    EVERYBODY.into_iter().try_for_each(|number| members.kill(number))
}

/// The backup of a member's directory from before the divergence.
fn kept(members: &Members, number: usize) -> PathBuf {
    members.data_dir(number).with_extension("kept")
}

/// Starts members from the backups.
fn begin_again(members: &mut Members, numbers: &[usize]) -> Result<()> {
    for number in numbers {
        let data_dir = members.data_dir(*number);
        if data_dir.exists() {
            fs::remove_dir_all(&data_dir)?;
        }
        copy(&kept(members, *number), &data_dir)?;
    }
    // All at once, so that they elect a leader at the first attempt.
    numbers.iter().try_for_each(|number| members.start_one(*number))
}

/// Copies a directory to a new path. Both stores have mostly empty files (preallocated logs, a reserve), which `cp` can
/// keep sparse. Written in full, they would keep the disk busy while the members start.
fn copy(from: &Path, to: &Path) -> Result<()> {
    let status = Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to).status().context("cp")?;
    ensure!(status.success(), "cp cannot copy {}: {status}", from.display());
    Ok(())
}

/// What Raft and clients see of a value that was written.
#[derive(Clone, Copy, Debug)]
struct History {
    /// Raft's term.
    term: u64,
    /// The value's revision.
    revision: i64,
    /// Raft's index when it was written.
    written: u64,
    /// Raft's index at the end.
    end: u64,
}

impl History {
    /// Whether a leader with this history treats a member with the other as merely lagging: the logs have the same term
    /// where the other's ends, and both values are written by then.
    fn hides(&self, other: &History) -> bool {
        (self.term, self.revision) == (other.term, other.revision)
            && self.written + UNSEEN_ENTRIES_MAX < other.end
            && other.end + UNSEEN_ENTRIES_MAX < self.end
    }
}

/// Writes the value through a member once there is a leader, followed by no-op entries.
async fn write(members: &Members, through: usize, value: &'static [u8], padding: u64) -> Result<History> {
    members.leader().await?;
    // Do not retry the put: a failed one may still commit, and the revisions must be equal.
    members.wait_until_answers(through).await?;
    let mut kv = KvClient::new(members.connect(through)?);
    let put = PutRequest { key: KEY.into(), value: Bytes::from_static(value), ..Default::default() };
    let revision = kv.put(put).await?.into_inner().header.context(NO_HEADER)?.revision;
    let written = members.status(through).await?.raft_index;
    for _ in 0..padding {
        kv.delete_range(DeleteRangeRequest { key: NO_KEY.into(), ..Default::default() }).await?;
    }
    let status = members.status(through).await?;
    Ok(History { term: status.raft_term, revision, written, end: status.raft_index })
}

/// The observed behavior of the divergent member.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    /// It has served the differing value.
    has_served: bool,
    /// It applied later writes and still served the divergent value.
    follows: bool,
    /// The time from its start until it stopped responding for good, if it did.
    silent_after: Option<Duration>,
    /// There is a CORRUPT alarm with its id.
    is_named: bool,
}

impl Seen {
    fn serves(&self) -> bool {
        self.has_served && self.silent_after.is_none()
    }

    /// Rejects an inconclusive run. An alarm shows that the divergence was detected.
    fn check(&self) -> Result<()> {
        ensure!(self.is_named || self.serves(), "the member is unreachable and no alarm is raised: it has exited");
        ensure!(self.is_named || self.follows, "the member responds, but does not apply the cluster's writes");
        Ok(())
    }
}

/// Observes the member until it is detected and stops serving, or for [`LIMIT`].
async fn watch(members: &Members, id: u64, parted_at: i64) -> Result<Seen> {
    let started = Instant::now();
    let mut seen = Seen::default();
    let mut line = members.line(DIFFERING)?;
    let mut others = MaintenanceClient::new(members.connect(OTHERS[0])?);

    while started.elapsed() < LIMIT && (seen.serves() || !seen.is_named) {
        match read(&mut line).await {
            Some((value, _)) if value != DIFFERING_VALUE => {
                bail!("the member has the cluster's value: its log was truncated, or it received a snapshot")
            }
            Some((_, revision)) => {
                seen.has_served = true;
                seen.follows |= revision > parted_at;
                seen.silent_after = None;
            }
            None if seen.has_served => seen.silent_after = seen.silent_after.or(Some(started.elapsed())),
            // It has not come up yet, or has not applied its log.
            None => {}
        }

        let alarms = others.alarm(AlarmRequest::default()).await?.into_inner().alarms;
        seen.is_named = alarms.iter().any(|alarm| alarm.alarm() == AlarmType::Corrupt && alarm.member_id == id);
        tokio::time::sleep(LOOK_PAUSE).await;
    }
    Ok(seen)
}

/// The member's local value for the key and its revision; `None` if it does not respond.
async fn read(line: &mut Line) -> Option<(Bytes, i64)> {
    let request = RangeRequest { key: KEY.into(), serializable: true, ..Default::default() };
    let answer = timeout(ANSWER_LIMIT, line.call::<_, RangeResponse>(Method::Range, &request)).await.ok()?.ok()?;
    let revision = answer.header?.revision;
    answer.kvs.into_iter().next().map(|pair| (pair.value, revision))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histories_look_equal_if_both_values_precede_the_end_of_the_shorter_log() {
        assert_eq!(DIFFERING_VALUE.len(), COMMON_VALUE.len());
        let common = History { term: 3, revision: 5, written: 20, end: 120 };
        let differing = History { written: 22, end: 72, ..common };
        assert!(common.hides(&differing));
        assert!(!common.hides(&History { term: 4, ..differing }), "its end would be cut off");
        assert!(!common.hides(&History { revision: 6, ..differing }), "something else was written");
        assert!(!common.hides(&History { end: 20, ..differing }), "it would take the other value as well");
        assert!(!common.hides(&History { end: 120, ..differing }), "it may have more than its leader");
    }

    #[test]
    fn exited_or_isolated_member_is_inconclusive() {
        let serving = Seen { has_served: true, follows: true, ..Seen::default() };
        let silent = Seen { silent_after: Some(LIMIT), ..serving };
        assert!(serving.check().is_ok(), "it was not found out");
        assert!(Seen { is_named: true, ..silent }.check().is_ok());
        assert!(Seen { is_named: true, ..Seen::default() }.check().is_ok(), "found out before it was asked");
        for nothing in [Seen::default(), silent, Seen { follows: false, ..serving }] {
            assert!(nothing.check().is_err(), "{nothing:?}");
        }
    }
}
