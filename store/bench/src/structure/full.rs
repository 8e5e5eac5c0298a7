//! Fills a store to its quota, then deletes and compacts everything: when does it accept writes again?
//!
//! etcd counts its file size, which does not shrink, and keeps its alarm until an operator defragments every member and
//! disarms it. If writes do not resume automatically, the scenario does that and counts it.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use bytes::Bytes;
use xebec_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, PutResponse,
    alarm_request::AlarmAction, kv_client::KvClient, maintenance_client::MaintenanceClient,
};

use super::{bulk::Bulk, findings::Findings, sizes::Sizes, trial::Side};
use crate::{line::Method, members::Members};

/// What is written is that many times the quota, so that it is reached.
const QUOTAS: u64 = 3;
/// Puts per transaction. Few, so that the store is filled close to its quota.
const OPERATIONS: u64 = 16;
/// Timeout for writes to resume automatically.
const RETURN_LIMIT: Duration = Duration::from_secs(30);
/// Pause between two tries.
const TRY_PAUSE: Duration = Duration::from_millis(50);
/// What its keys begin with.
const PREFIX: &str = "full/";
/// The prefix's range end.
const PREFIX_END: &str = "full0";

/// Runs the scenario.
///
/// # Errors
/// If the quota is not reached, a required request fails, or writes never resume.
pub async fn run(side: &Side<'_>, sizes: &Sizes) -> Result<Findings> {
    let mut found = Findings::default();
    let members = side.start_with_quota(sizes.full_mb * 1_000_000).await?;
    let keys = sizes.keys_of_mb(sizes.full_mb * QUOTAS);
    let bulk = Bulk { operations: OPERATIONS, ..Bulk::new(PREFIX, keys, sizes.loaded_value_bytes) };
    let loaded = bulk.load(&members, &[0]).await?;
    if !loaded.is_full {
        bail!("{} MB were accepted with a quota of {} MB", loaded.puts / 1_000, sizes.full_mb);
    }
    let loaded_bytes = loaded.puts as f64 * sizes.loaded_value_bytes as f64;
    found.add("values accepted", "MB", loaded_bytes / 1e6);

    let mut kv = KvClient::new(members.connect(0)?);
    let everything = DeleteRangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), prev_kv: false };
    let revision = kv.delete_range(everything).await?.into_inner().header.unwrap_or_default().revision;
    kv.compact(CompactionRequest { revision, physical: false }).await?;
    let compacted = Instant::now();
    let mut steps = 0;
    if !is_writable_within(&members, RETURN_LIMIT).await? {
        let mut maintenance = MaintenanceClient::new(members.connect(0)?);
        maintenance.defragment(DefragmentRequest {}).await?;
        // Like `etcdctl alarm disarm`: each active alarm in turn.
        for raised in maintenance.alarm(AlarmRequest::default()).await?.into_inner().alarms {
            let action = AlarmAction::Deactivate.into();
            maintenance.alarm(AlarmRequest { action, member_id: raised.member_id, alarm: raised.alarm }).await?;
        }
        steps = 2;
        if !is_writable_within(&members, RETURN_LIMIT).await? {
            bail!("writes are still rejected after defragmenting and disarming");
        }
    } else {
        found.seconds("from the compaction until writes are accepted", compacted.elapsed());
    }
    found.add("steps that an operator had to take", "", f64::from(steps));
    Ok(found)
}

/// Whether a put succeeds within the limit.
async fn is_writable_within(members: &Members, limit: Duration) -> Result<bool> {
    let started = Instant::now();
    let mut line = members.line(0)?;
    let put = PutRequest { key: "after".into(), value: Bytes::from_static(b"x"), ..Default::default() };
    while line.call::<_, PutResponse>(Method::Put, &put).await.is_err() {
        if started.elapsed() > limit {
            return Ok(false);
        }
        tokio::time::sleep(TRY_PAUSE).await;
    }
    Ok(true)
}
