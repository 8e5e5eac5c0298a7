//! A store that reaches its quota.
//!
//! The members are restarted with a quota a little above what they hold, since no fixed one suits every length of run, and the
//! rest is filled. The refusal must name the cause, and reads and deletions must work meanwhile. Once the filling is deleted,
//! the NOSPACE alarm must clear: in a store after a compaction, and in a control plane by itself.

use anyhow::{Context as _, Result, bail};
use xebec_chaos_core::history::{Action, Answer, Event};
use xebec_cluster::with_cleanup;

use super::{
    ClusterState, Injection,
    membership::{ask, others, serving},
};
use crate::{
    etcd::{Etcd, Failure, unsigned},
    run::Recorder,
    stores::Hosts,
};

/// Read by `xebec store`, and by a master's member.
const QUOTA_VARIABLE: &str = "ETCD_QUOTA_BACKEND_BYTES";
/// The least space that is filled. It is at least half of what the store holds too, because the alarm clears only well
/// below the quota.
const FILLING_BYTES_MIN: u64 = 8 << 20;
const VALUE_BYTES: usize = 256 << 10;
const PREFIX: &str = "chaos-filling/";
/// How etcd refuses a write under NOSPACE (etcd `api/v3rpc/rpctypes/error.go`).
const NO_SPACE: &str = "database space exceeded";
/// How etcd refuses a compaction that another client has overtaken.
const COMPACTED: &str = "required revision has been compacted";

pub(super) fn plan(_: ClusterState, _: &mut rand::rngs::StdRng) -> Injection {
    Injection::FullStore
}

pub(super) async fn inject(hosts: &Hosts) -> Result<()> {
    let members = others(hosts, usize::MAX)?;
    let status = ask(&members, "read the store's size", |etcd: Etcd| async move { etcd.status().await }).await?;
    let used_bytes = unsigned(status.db_size);
    let quota_bytes = used_bytes + FILLING_BYTES_MIN.max(used_bytes / 2);

    restart(hosts, Some(quota_bytes)).await?;
    fill(&members, quota_bytes).await?;
    ask(&members, "read from a full store", |etcd: Etcd| async move { etcd.get(PREFIX).await }).await.map(drop)
}

pub(super) async fn heal(hosts: &Hosts, recorder: &Recorder) -> Result<()> {
    let members = others(hosts, usize::MAX)?;
    let freed = free(&members, hosts, recorder).await;
    with_cleanup(freed, restart(hosts, None).await)?;

    // The workloads may have filled it again before the quota was lifted.
    wait_until_writable(&members).await
}

async fn restart(hosts: &Hosts, quota_bytes: Option<u64>) -> Result<()> {
    for member in hosts.members() {
        member.stop()?;
        member.set_variable(QUOTA_VARIABLE, quota_bytes.map(|bytes| bytes.to_string()));
        member.start()?;
        serving(member).await?;
    }
    Ok(())
}

async fn fill(members: &[Etcd], quota_bytes: u64) -> Result<()> {
    // The alarm is raised a little after the quota is reached.
    let values_max = 2 * quota_bytes / VALUE_BYTES as u64;

    for number in 0..values_max {
        let put = |etcd: Etcd| async move {
            match etcd.put_text(&format!("{PREFIX}{number}"), "x".repeat(VALUE_BYTES)).await {
                Err(Failure::Refused(text)) if text.contains(NO_SPACE) => Ok(true),
                written => written.map(|()| false),
            }
        };

        let is_full = ask(members, "fill the store", put).await?;
        if is_full {
            return Ok(());
        }
    }
    bail!("the store has accepted twice its quota of {quota_bytes} bytes")
}

async fn free(members: &[Etcd], hosts: &Hosts, recorder: &Recorder) -> Result<()> {
    let delete = |etcd: Etcd| async move { etcd.delete_prefix(PREFIX).await };
    let revision = ask(members, "delete from a full store", delete).await?;

    let is_control_plane = hosts.spec.workers > 0;
    if !is_control_plane {
        compact(members, revision, recorder).await?;
    }
    wait_until_writable(members).await.context("the NOSPACE alarm does not clear")
}

/// It is recorded, because the watch checker excuses previous values only if they were compacted.
async fn compact(members: &[Etcd], revision: u64, recorder: &Recorder) -> Result<()> {
    let process = recorder.new_process();
    recorder.record(&Event::Invoke { time: recorder.now(), process, op: Action::Compact { revision } });

    let compact = |etcd: Etcd| async move {
        match etcd.compact(revision).await {
            Err(Failure::Refused(text)) if text.contains(COMPACTED) => Ok(()),
            other => other,
        }
    };
    ask(members, "compact a full store", compact).await?;

    recorder.record(&Event::Ok { time: recorder.now(), process, result: Answer::default() });
    Ok(())
}

async fn wait_until_writable(members: &[Etcd]) -> Result<()> {
    ask(members, "write", |etcd: Etcd| async move { etcd.put_text(PREFIX, String::new()).await }).await
}
