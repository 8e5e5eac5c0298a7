//! Committing a transaction: failover between endpoints, and safe retries when a response is lost.

use super::StoreError;
use super::client::{ATTEMPT_TIMEOUT, Kv, MESSAGE_BYTES_MAX, REQUEST_TIMEOUT, ROUND_PAUSE, Store, refusal};
use super::epoch::Standing;
use super::txn::{Compare, Outcome, RetryStrategy, Txn, Witness, encode, found};
use super::write_outcome::WriteOutcome;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Request, Status};
use xebec_proto::etcdserverpb::kv_client::KvClient;
use xebec_proto::etcdserverpb::{TxnRequest, TxnResponse};
use xebec_proto::was_not_sent;

/// The result of one attempt.
enum Attempt {
    /// The store responded.
    Answered(TxnResponse),
    /// The request failed and was certainly not applied.
    Untouched(Status),
    /// The outcome is unknown, or another endpoint may succeed.
    Lost(Status),
}

/// How often and until when one transaction is tried.
struct Tries {
    deadline: Instant,
    count: usize,
}

impl Tries {
    fn begin() -> Self {
        Self { deadline: Instant::now() + REQUEST_TIMEOUT, count: 0 }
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
        // Encrypted once for all attempts: a lost one is recognized by its stored bytes.
        let mut txn = txn.clone();
        for (key, value) in &mut txn.puts {
            *value = self.encryption.encrypt(key, value)?;
        }
        let mut outcome = self.commit_stored(&txn).await?;
        if let Outcome::Failed(current) = &mut outcome {
            for kv in current.iter_mut().flatten() {
                kv.decrypt(&self.encryption).await?;
            }
        }
        Ok(outcome)
    }

    async fn commit_stored(&self, txn: &Txn) -> Result<Outcome, StoreError> {
        match txn.retry_strategy() {
            RetryStrategy::Never => self.commit_at_will(txn, false).await,
            RetryStrategy::Guarded => self.commit_at_will(txn, true).await,
            RetryStrategy::UnderEpoch(witness) => self.commit_under_epoch(txn, witness).await,
        }
    }

    async fn commit_at_will(&self, txn: &Txn, repeats: bool) -> Result<Outcome, StoreError> {
        let mut tries = Tries::begin();
        let mut lost = false;

        loop {
            let (index, channel) = self.channel();
            let status = match attempt(channel, encode(txn, None)).await {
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

    async fn commit_under_epoch(&self, txn: &Txn, witness: Witness<'_>) -> Result<Outcome, StoreError> {
        let mut tries = Tries::begin();

        // When an attempt begins, the outcomes of all earlier ones are known.
        loop {
            let epoch = self.epoch.current(self).await?;
            let since = self.seen();
            let (index, channel) = self.channel();
            let request = encode(txn, Some(&self.epoch.check(epoch)));
            let (lost, status) = match attempt(channel, request).await {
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
                        self.epoch.move_on(self, epoch, tries.deadline).await?;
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
                let until = self.epoch.move_on(self, epoch, tries.deadline).await.map_err(|error| unsettled(&error))?;
                let write_outcome = self
                    .write_outcome(witness, since, until, tries.deadline)
                    .await
                    .map_err(|error| unsettled(&error))?;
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

    fn revision_of(&self, response: &TxnResponse) -> i64 {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        self.saw(revision);
        revision
    }
}

async fn attempt(channel: Channel, request: TxnRequest) -> Attempt {
    let mut client = KvClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut request = Request::new(request);
    request.set_timeout(ATTEMPT_TIMEOUT);
    match tokio::time::timeout(ATTEMPT_TIMEOUT, client.txn(request)).await {
        Ok(Ok(response)) => Attempt::Answered(response.into_inner()),
        Ok(Err(status)) if was_not_sent(&status) => Attempt::Untouched(status),
        Ok(Err(status)) => Attempt::Lost(status),
        Err(_) => Attempt::Lost(Status::deadline_exceeded("request timed out")),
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
