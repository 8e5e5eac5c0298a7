//! Committing a transaction: failover between endpoints, and safe retries when a response is lost.
//!
//! An attempt is answered, untouched (certainly not applied) or lost (perhaps applied, now or later). An untouched one
//! is retried at the next endpoint until the request's deadline. After a lost one, the transaction's [`RetryStrategy`]
//! decides: give up; send it again, because its own compares fail once it has committed; or fence it with a new epoch
//! and look for it in the history first.
//!
//! A transaction must never be applied twice, nor reported as failed if it may have committed. Where the outcome stays
//! unknown, the error is [`StoreError::Ambiguous`].

use super::attempt::{Attempt, send_alone};
use super::client::{Kv, ROUND_PAUSE, Store, refusal};
use super::epoch::Standing;
use super::txn::{Compare, Outcome, RetryStrategy, Txn, Witness, encode, found};
use super::write_outcome::WriteOutcome;
use super::{StoreError, TXN_SPAN};
use tokio::time::Instant;
use tonic::Status;
use xebec_proto::etcdserverpb::{TxnRequest, TxnResponse};
use xebec_traces::SpanKind;

/// When the attempts of a commit are sent.
#[derive(Clone, Copy)]
pub enum Timing {
    /// At once.
    Now,
    /// With those of the requests that are being computed now.
    WithConcurrent,
}

/// How often and until when one transaction is tried.
struct Tries {
    deadline: Instant,
    count: usize,
}

impl Tries {
    fn begin(store: &Store) -> Self {
        Self { deadline: Instant::now() + store.timeouts.request(), count: 0 }
    }

    fn are_over(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Pauses after every round over all endpoints.
    async fn next(&mut self, store: &Store) {
        self.count += 1;
        if self.count.is_multiple_of(store.endpoints.len()) {
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }
}

impl Store {
    /// Commits `txn`. An attempt with an unknown outcome is retried where that is safe: if a compare fails for ever once the
    /// first attempt has committed, or under a later [epoch](super::epoch) of this server, which fences the first attempt, if
    /// the [history](super::write_outcome) shows that it did not commit.
    ///
    /// # Errors
    /// [`StoreError::Ambiguous`] if it may have been committed.
    pub async fn commit(&self, txn: &Txn) -> Result<Outcome, StoreError> {
        self.commit_at(txn, Timing::Now).await
    }

    /// As [`Self::commit`], with this timing.
    pub async fn commit_at(&self, txn: &Txn, timing: Timing) -> Result<Outcome, StoreError> {
        // Encrypted once for all attempts: a lost one is recognized by its stored bytes.
        let mut txn = txn.clone();
        for (key, value) in &mut txn.puts {
            *value = self.encryption.encrypt(key, value)?;
        }

        let span = xebec_traces::child(SpanKind::Client, TXN_SPAN);
        let outcome = self.commit_attributed(txn, timing).await;
        span.end(outcome.as_ref().err());

        let mut outcome = outcome?;
        if let Outcome::Failed(current) = &mut outcome {
            for kv in current.iter_mut().flatten() {
                kv.decrypt(&self.encryption).await?;
            }
        }
        Ok(outcome)
    }

    /// A full store refuses every put, and deleting is the way out. So there a deletion goes without its author.
    async fn commit_attributed(&self, mut txn: Txn, timing: Timing) -> Result<Outcome, StoreError> {
        let only_deletes = txn.puts.is_empty();
        let attribution = self.attribution(&txn);
        txn.puts.extend(attribution);

        // At most twice: with the attribution, and without.
        loop {
            let outcome = self.commit_stored(&txn, timing).await;
            if !matches!(outcome, Err(StoreError::NoSpace)) || !only_deletes || txn.puts.pop().is_none() {
                return outcome;
            }
        }
    }

    async fn commit_stored(&self, txn: &Txn, timing: Timing) -> Result<Outcome, StoreError> {
        match txn.retry_strategy() {
            RetryStrategy::Never => self.commit_at_will(txn, timing, false).await,
            RetryStrategy::Guarded => self.commit_at_will(txn, timing, true).await,
            RetryStrategy::UnderEpoch(witness) => self.commit_under_epoch(txn, timing, witness).await,
        }
    }

    async fn commit_at_will(&self, txn: &Txn, timing: Timing, repeats: bool) -> Result<Outcome, StoreError> {
        let mut tries = Tries::begin(self);
        let mut lost = false;

        loop {
            let (index, attempt) = self.attempt(encode(txn, None), timing).await;
            let status = match attempt {
                Attempt::Answered(response) => {
                    let revision = self.revision_of(&response);
                    if response.succeeded {
                        return Ok(Outcome::Committed(revision));
                    }
                    let current = found(response)?;
                    return if lost { txn.settle(current, revision) } else { Ok(Outcome::Failed(current)) };
                }
                Attempt::Untouched(status) => status,
                Attempt::Lost(status) => {
                    if let Some(error) = refusal(&status) {
                        return Err(if lost { unsettled(&error) } else { error });
                    }
                    lost = true;
                    status
                }
            };
            self.turn_from(index);
            if (lost && !repeats) || tries.are_over() {
                return Err(given_up(lost, &status));
            }
            tries.next(self).await;
        }
    }

    async fn commit_under_epoch(&self, txn: &Txn, timing: Timing, witness: Witness<'_>) -> Result<Outcome, StoreError> {
        let mut tries = Tries::begin(self);

        // When an attempt begins, the outcomes of all earlier ones are known.
        loop {
            let epoch = self.epoch.current(self).await?;
            let since = self.seen();
            let request = encode(txn, Some(&self.epoch.check(epoch)));
            let (index, attempt) = self.attempt(request, timing).await;
            let (lost, status) = match attempt {
                Attempt::Answered(response) => {
                    let revision = self.revision_of(&response);
                    if response.succeeded {
                        return Ok(Outcome::Committed(revision));
                    }
                    let mut current = found(response)?;
                    let now = current.pop().flatten().map_or(0, |kv| kv.mod_revision);
                    let standing = self.epoch.compare(epoch, now);
                    let holds = |(check, kv): (&Compare, &Option<Kv>)| check.holds(kv.as_ref());
                    if standing == Standing::Same || !txn.checks.iter().zip(&current).all(holds) {
                        return Ok(Outcome::Failed(current));
                    }
                    // Only the epoch's compare failed: nothing was written.
                    if tries.are_over() {
                        return Err(StoreError::Unavailable("this server's epoch changes all the time".into()));
                    }
                    if standing == Standing::Forgotten {
                        tracing::warn!(
                            epoch,
                            now,
                            "this server's epoch went backwards; the store may have been restored"
                        );
                        Box::pin(self.epoch.move_on(self, epoch, tries.deadline)).await?;
                    }
                    continue;
                }
                Attempt::Untouched(status) => (false, status),
                Attempt::Lost(status) => match refusal(&status) {
                    Some(error) => return Err(error),
                    None => (true, status),
                },
            };
            self.turn_from(index);
            if tries.are_over() {
                return Err(given_up(lost, &status));
            }
            if lost {
                // Boxed, to keep their state out of every commit's future.
                let until = Box::pin(self.epoch.move_on(self, epoch, tries.deadline)).await;
                let until = until.map_err(|error| unsettled(&error))?;
                let write_outcome = Box::pin(self.write_outcome(witness, since, until, tries.deadline)).await;
                let write_outcome = write_outcome.map_err(|error| unsettled(&error))?;
                tracing::debug!(
                    key = witness.key,
                    since,
                    until,
                    ?write_outcome,
                    "fenced a write with an unknown outcome"
                );
                match write_outcome {
                    WriteOutcome::Committed(revision) => return Ok(Outcome::Committed(revision)),
                    WriteOutcome::Never => {}
                    WriteOutcome::Unknown(gap) => return Err(StoreError::Ambiguous(gap.to_string())),
                }
            }
            tries.next(self).await;
        }
    }

    /// One attempt at the current endpoint, and that endpoint's index.
    async fn attempt(&self, request: TxnRequest, timing: Timing) -> (usize, Attempt) {
        let (index, channel) = self.channel();
        match timing {
            Timing::Now => (index, Box::pin(send_alone(&self.timeouts, channel, request)).await),
            Timing::WithConcurrent => (index, self.batches[index].attempt(request).await),
        }
    }

    fn revision_of(&self, response: &TxnResponse) -> i64 {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        self.saw(revision);
        revision
    }
}

fn given_up(lost: bool, status: &Status) -> StoreError {
    let message = status.message().to_owned();
    if lost { StoreError::Ambiguous(message) } else { StoreError::Unavailable(message) }
}

/// The outcome of a lost attempt could not be determined.
fn unsettled(error: &StoreError) -> StoreError {
    StoreError::Ambiguous(error.to_string())
}
