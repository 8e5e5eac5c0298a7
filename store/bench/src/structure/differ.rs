//! A member whose data differs from that of its cluster, though every checksum in its files is valid: does it go on
//! serving?
//!
//! How the difference comes about: the members are stopped, and their directories kept. They start again, take one
//! value, and are stopped. All but one then get back the directories that were kept, as from a backup, and take another
//! value instead: at the same revision, and in the same term of Raft's. Raft tells entries apart by term and index
//! alone, which is enough as long as nobody forgets (Raft's thesis, 3.5, "Log Matching"). So when the last member comes
//! back, its log and its leader's are the same to both, and it takes what is written from then on. Every file is as a
//! member wrote it, checksums and all.
//!
//! To exchange a directory between two clusters that were begun with equal flags would be simpler, and does for etcd,
//! where ids come from the flags. Ours do as well, but a cluster also remembers which directory each id stands for, and
//! refuses another one (`Passport` in `store/raft/src/identity.rs`). Here all directories have one beginning.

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

/// The member that differs, and those that agree.
const DIFFERING: usize = 2;
const OTHERS: [usize; 2] = [0, 1];
const EVERYBODY: [usize; MEMBERS] = [0, 1, 2];
/// The key whose value differs, and what the members have for it: as many bytes, so that no size tells them apart.
const KEY: &str = "differ";
const DIFFERING_VALUE: &[u8] = b"the differing value";
const COMMON_VALUE: &[u8] = b"the cluster's value";
/// A key that never exists.
const NO_KEY: &str = "differ/none";
/// Entries that change nothing, behind the differing value. They make up for what members write into their log of their
/// own accord, which is not as much each time: the other value has to lie before the end of the differing member's log.
const PADDING: u64 = 50;
/// More entries than a member may have, or lack, beside what it says of its log.
const UNSEEN_ENTRIES_MAX: u64 = 10;
/// How often the two values are written until both are in the same term: an election may take more than one.
const ATTEMPTS: usize = 10;
/// From the first start until the directories are kept: etcd's members agree on their version after four seconds
/// (`monitorVersionInterval`), and would otherwise do so in the one history and not in the other.
const SETTLING: Duration = Duration::from_secs(10);
/// How long the member is watched.
const LIMIT: Duration = Duration::from_secs(45);
/// A read without an answer for so long counts as refused.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// Pause between two looks at the member.
const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// Every answer of etcd's has one, which says who answers, and at which revision.
const NO_HEADER: &str = "response has no header";

/// Runs the trial.
///
/// # Errors
/// The difference could not be made, or a request fails that has to be answered.
pub async fn run(side: &Side<'_>, sizes: &Sizes) -> Result<Findings> {
    let mut found = Findings::default();
    let mut members = side.start(MEMBERS).await?;
    let id = members.status(DIFFERING).await?.header.context(NO_HEADER)?.member_id;
    let parted_at = part(&mut members).await?;
    // Into a new term: the last one may have had one leader in the one history and another in the other.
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

/// Gives one member another history than the others, in which Raft finds no difference. All are stopped afterwards. The
/// revision of the value that differs.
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

/// Where a member's directory is kept as it was before the histories parted.
fn kept(members: &Members, number: usize) -> PathBuf {
    members.data_dir(number).with_extension("kept")
}

/// Starts members with the directories that were kept.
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

/// Copies a directory to where there is none. Both stores keep files of mostly nothing (logs to be, a reserve), which
/// `cp` can leave out: written in full, they would keep the disk busy while the members start.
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
    /// Whether a leader with this history takes a member with the other one for a follower that is merely behind: their
    /// logs are of the same term where the other one's ends, and by then both values are written.
    fn hides(&self, other: &History) -> bool {
        (self.term, self.revision) == (other.term, other.revision)
            && self.written + UNSEEN_ENTRIES_MAX < other.end
            && other.end + UNSEEN_ENTRIES_MAX < self.end
    }
}

/// Writes the value through a member once there is a leader, and then so many entries that change nothing.
async fn write(members: &Members, through: usize, value: &'static [u8], padding: u64) -> Result<History> {
    members.leader().await?;
    // Not until a put succeeds: one that failed may count all the same, and the revisions have to be equal.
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

/// What became of the member that differs.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    /// It has served the differing value.
    has_served: bool,
    /// It has taken what was written after the histories parted, and served the differing value still.
    follows: bool,
    /// From its start until it no longer answered, if it had and does not again.
    silent_after: Option<Duration>,
    /// There is a CORRUPT alarm with its id.
    is_named: bool,
}

impl Seen {
    fn serves(&self) -> bool {
        self.has_served && self.silent_after.is_none()
    }

    /// Refuses what does not show how a member behaves that differs. An alarm shows that it was found out.
    fn check(&self) -> Result<()> {
        ensure!(self.is_named || self.serves(), "the member is unreachable and no alarm is raised: it has exited");
        ensure!(self.is_named || self.follows, "the member responds, but does not apply the cluster's writes");
        Ok(())
    }
}

/// Watches the member until it is found out and serves no more, or for [`LIMIT`].
async fn watch(members: &Members, id: u64, parted_at: i64) -> Result<Seen> {
    let (started, mut seen) = (Instant::now(), Seen::default());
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

/// What a member has for the key in its own data, and at which revision that data is; nothing if it does not say.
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
    fn histories_are_taken_for_the_same_if_both_values_lie_before_the_shorter_ones_end() {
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
    fn a_member_that_ended_or_stands_apart_says_nothing_about_one_that_differs() {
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
