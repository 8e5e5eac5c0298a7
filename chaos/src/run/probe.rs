//! The availability probe: writes that wait as long as an outage may last.
//!
//! The workloads' clients give up after a short timeout, so on slow hardware they may see no success although the cluster
//! serves, and some workloads hardly write at all. The probe does not wait for one write before it begins the next, so a member
//! that hangs does not keep it from the others.

use std::{sync::Arc, time::Duration};

use rand::{SeedableRng as _, rngs::StdRng};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::{
    checks::probe_key,
    history::{Action, Answer},
};

use super::Recorder;
use crate::{
    etcd::Failure,
    workloads::{Client, REQUEST_TIMEOUT},
};

/// Between two writes. With their timeout, it bounds the writes in flight.
const PERIOD: Duration = Duration::from_millis(500);
/// Between two writes at one member. The checkers take a longer pause for a client that is idle.
const ROUND_MAX: Duration = Duration::from_millis(2_500);
/// Registers of each member that are written in turn, so that writes in flight rarely conflict.
const KEYS: usize = 24;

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
    let period = PERIOD.min(ROUND_MAX / members.len().max(1) as u32);
    let mut in_flight = JoinSet::new();
    for (number, member) in members.iter().cycle().enumerate() {
        let only = Arc::new(vec![member.clone()]);
        let mut client = Client::new((0, 1), StdRng::seed_from_u64(0), Arc::clone(&recorder), only, "", stop.clone());

        let key = probe_key(number % members.len(), number / members.len() % KEYS);
        let value = client.new_value();
        let work = until_stopped(write(member.clone(), &key, value), stop.clone());
        in_flight.spawn(async move { client.perform_within(timeout, Action::Write { key, value }, work).await });

        tokio::select! {
            () = tokio::time::sleep(period) => while in_flight.try_join_next().is_some() {},
            () = stop.cancelled() => break,
        }
    }

    in_flight.join_all().await;
}

/// Gives a write up soon after `stop`. The history must have that moment: a write without an end would count as waiting, and so
/// as an outage, for as long as the cluster then takes to settle.
async fn until_stopped(
    write: impl Future<Output = Result<Answer, Failure>>,
    stop: CancellationToken,
) -> Result<Answer, Failure> {
    let given_up = async {
        stop.cancelled().await;
        tokio::time::sleep(REQUEST_TIMEOUT).await;
    };
    tokio::select! {
        outcome = write => outcome,
        () = given_up => Err(Failure::Unknown("no answer when the run ended".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_that_hangs_when_the_run_ends_gets_an_outcome() {
        let stop = CancellationToken::new();
        stop.cancel();
        assert!(matches!(until_stopped(std::future::pending(), stop).await, Err(Failure::Unknown(_))));
    }
}
