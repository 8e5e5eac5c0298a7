//! Removal of a run's keys from an external store.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tokio::time::Instant;
use xebec_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, request_op::Request};

use crate::etcd::{Etcd, Failure, bytes, prefix_end};

/// Keys per deletion, so that other clients are not blocked for long.
const KEYS_AT_ONCE: i64 = 1_000;
/// A request takes at most this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Between a failure and the next try, at another member.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Time without progress after which cleanup gives up.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Deletes every key with a prefix. Their writers must have stopped.
///
/// # Errors
/// Some of them stay.
pub(super) async fn remove_keys(members: &[Etcd], prefix: &str) -> Result<()> {
    let mut members = members.iter().cycle();
    let mut etcd = members.next().context("there is no member")?;
    let mut deadline = Instant::now() + SILENCE_MAX;

    loop {
        match tokio::time::timeout(RESPONSE_TIMEOUT, remove_some(etcd, prefix)).await {
            Ok(Ok(0)) => return Ok(()),
            Ok(Ok(_)) => deadline = Instant::now() + SILENCE_MAX,
            result if Instant::now() > deadline => bail!("failed to delete the keys below {prefix}: {result:?}"),
            _ => {
                etcd = members.next().context("there is no member")?;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Deletes one batch of the keys, and returns its size.
async fn remove_some(etcd: &Etcd, prefix: &str) -> Result<usize, Failure> {
    let key = bytes(prefix);
    let range_end = prefix_end(prefix);
    let first = RangeRequest { key, range_end, limit: KEYS_AT_ONCE, keys_only: true, ..RangeRequest::default() };
    let found = etcd.range(first).await?.kvs;
    let Some(last) = found.last() else { return Ok(0) };

    // The end of a range is not in it: the key that follows the last one is.
    let range_end = [&last.key[..], &[0]].concat().into();
    let deletion = DeleteRangeRequest { key: bytes(prefix), range_end, ..DeleteRangeRequest::default() };
    etcd.txn(Vec::new(), vec![Request::RequestDeleteRange(deletion)], Vec::new()).await?;
    Ok(found.len())
}
