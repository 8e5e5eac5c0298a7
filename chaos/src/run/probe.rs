//! The availability probe: writes that wait as long as an outage may last.
//!
//! The workloads' clients give up after a short timeout, so on slow hardware they may see no success although the cluster
//! serves, and some workloads hardly write at all. The probe does not wait for one write before it begins the next, so a member
//! that hangs does not keep it from the others.

use std::{sync::Arc, time::Duration};

use rand::{SeedableRng as _, rngs::StdRng};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::history::{Action, Answer};

use super::Recorder;
use crate::{
    etcd::Failure,
    workloads::{Client, REQUEST_TIMEOUT},
};

/// Between two writes. With their timeout, it bounds the writes in flight.
const PERIOD: Duration = Duration::from_millis(500);
/// Registers that are written in turn, so that writes in flight rarely conflict.
const KEYS: usize = 64;

/// Writes to the members in turn until `stop`. `write` sets a register to a value.
pub(super) async fn probe<M, F>(
    members: Vec<M>,
    timeout: Duration,
    recorder: Arc<Recorder>,
    stop: CancellationToken,
    write: impl Fn(M, &str, i64) -> F,
) where
    M: Clone + Send + Sync + 'static,
    F: Future<Output = Result<Answer, Failure>> + Send + 'static,
{
    let mut in_flight = JoinSet::new();
    for (number, member) in members.iter().cycle().enumerate() {
        let only = Arc::new(vec![member.clone()]);
        let mut client = Client::new((0, 1), StdRng::seed_from_u64(0), Arc::clone(&recorder), only, "", stop.clone());

        let key = format!("probe-{}", number % KEYS);
        let value = client.new_value();
        let work = write(member.clone(), &key, value);
        in_flight.spawn(async move { client.perform_within(timeout, Action::Write { key, value }, work).await });

        tokio::select! {
            () = tokio::time::sleep(PERIOD) => while in_flight.try_join_next().is_some() {},
            () = stop.cancelled() => break,
        }
    }

    // What is still unanswered then has an unknown outcome in the history.
    tokio::time::timeout(REQUEST_TIMEOUT, in_flight.join_all()).await.ok();
}
