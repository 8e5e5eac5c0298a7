//! The filler fetches what this server's journal lacks from the other API servers: its gaps, and on a new master the time before
//! its start. So the history outlives masters that are replaced one by one.
//!
//! A peer that has answered is not asked for the same revisions again, until it restarts.

use super::Journal;
use super::condition::{Condition, count_failure};
use super::disk::{Disk, RecordError};
use super::peer::PeerClient;
use crate::egress::EgressError;
use jiff::Timestamp;
use std::net::SocketAddr;
use std::time::Duration;
use xebec_journal_core::Span;
use xebec_journal_core::documents::BlocksQuery;

/// The bounds of the pause after a failure, which doubles.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// The first revision that a write can have.
const FIRST_WRITE: i64 = 2;

pub(super) struct Filler<'a> {
    journal: &'a Journal,
    disk: &'a Disk,
    client: &'a PeerClient,
    /// At most one for each peer and gap.
    answered: Vec<(SocketAddr, BlocksQuery)>,
    /// A store's ID, and the oldest of its revisions that the journal has had in this process.
    oldest: Option<(u64, i64)>,
}

impl<'a> Filler<'a> {
    pub fn new(journal: &'a Journal, disk: &'a Disk, client: &'a PeerClient) -> Self {
        Self { journal, disk, client, answered: Vec::new(), oldest: None }
    }

    /// Looks again whenever the journal or the set of peers has changed, for ever.
    pub async fn run(mut self) {
        let mut published = self.journal.published.subscribe();
        let mut peers = self.journal.peers.subscribe();
        let mut retry_pause = RETRY_PAUSE_MIN;

        loop {
            if self.ask_all().await {
                retry_pause = RETRY_PAUSE_MIN;
                tokio::select! {
                    _ = published.changed() => {}
                    _ = peers.changed() => {}
                }
            } else {
                tokio::time::sleep(retry_pause).await;
                retry_pause = (retry_pause * 2).min(RETRY_PAUSE_MAX);
            }
        }
    }

    /// Returns whether all peers have answered.
    async fn ask_all(&mut self) -> bool {
        let peers = self.journal.peers.borrow().clone();
        let lacking = self.lacking();
        self.answered.retain(|(peer, query)| peers.contains(peer) && lacking.contains(query));
        if lacking.is_empty() {
            return true;
        }

        let mut is_complete = true;
        for peer in peers {
            if let Err(error) = self.ask(peer).await {
                tracing::warn!(%peer, %error, "failed to fill the journal from another API server; retrying");
                count_failure("fill");
                is_complete = false;
            }
        }
        is_complete
    }

    async fn ask(&mut self, peer: SocketAddr) -> Result<(), RecordError> {
        for query in self.lacking() {
            if !self.answered.contains(&(peer, query)) {
                self.copy(peer, query).await?;
                self.answered.push((peer, query));
            }
        }
        Ok(())
    }

    async fn copy(&self, peer: SocketAddr, mut query: BlocksQuery) -> Result<(), RecordError> {
        while query.first_revision <= query.last_revision {
            let blocks = self.client.blocks(peer, query).await?;
            let Some(last) = blocks.last().map(|block| block.header().span.last_revision) else { break };
            if !(query.first_revision..=query.last_revision).contains(&last) {
                return Err(EgressError::Failed("the response has other revisions than were asked for".into()).into());
            }

            self.disk.insert(blocks).await?;
            tracing::info!(%peer, first = query.first_revision, last, "filled the journal from another API server");
            query.first_revision = last + 1;
        }
        Ok(())
    }

    /// The revisions to ask for, newest first.
    fn lacking(&mut self) -> Vec<BlocksQuery> {
        let Some(reader) = self.journal.published.borrow().clone() else { return Vec::new() };
        let coverage = reader.coverage();
        let Some(span) = coverage.span else { return Vec::new() };

        let cluster_id = reader.cluster_id();
        let query = |first_revision, last_revision| BlocksQuery { cluster_id, first_revision, last_revision };
        let mut lacking: Vec<_> =
            coverage.gaps.iter().rev().map(|gap| query(gap.first_revision, gap.last_revision)).collect();

        let oldest = match self.oldest {
            Some((known_id, oldest)) if known_id == cluster_id => oldest.min(span.first_revision),
            _ => span.first_revision,
        };
        self.oldest = Some((cluster_id, oldest));
        if wants_past(&span, oldest, &self.journal.condition.lock(), Timestamp::now()) {
            lacking.push(query(FIRST_WRITE, span.first_revision - 1));
        }
        lacking
    }
}

/// Whether the revisions before `span` would be kept. What has expired here, a peer may still have.
fn wants_past(span: &Span, oldest_revision: i64, condition: &Condition, now: Timestamp) -> bool {
    let has_expired = span.first_revision > oldest_revision;
    let is_young = now.duration_since(span.earliest).unsigned_abs() < condition.retention;
    span.first_revision > FIRST_WRITE && !has_expired && is_young && condition.bytes < condition.bytes_max / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_expire_again_is_not_fetched() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let span = Span { first_revision: 50, last_revision: 60, earliest: at(1000), latest: at(1010) };
        let with_bytes =
            |bytes| Condition { retention: Duration::from_secs(100), bytes, bytes_max: 1000, ..Condition::default() };

        assert!(wants_past(&span, 50, &with_bytes(10), at(1010)));
        assert!(!wants_past(&span, 40, &with_bytes(10), at(1010)), "a segment has just expired");
        assert!(!wants_past(&span, 50, &with_bytes(900), at(1010)), "the journal is at its size");
        assert!(!wants_past(&span, 50, &with_bytes(10), at(1100)), "the journal is at its age");
        assert!(!wants_past(&Span { first_revision: 2, ..span }, 2, &with_bytes(10), at(1010)), "nothing is older");
    }
}
