//! The proposal queue, which batches commands into log entries.
//!
//! An entry costs every member an fsync, several messages and thread switches, however many commands it has. So while
//! one is in flight, a second is proposed only once it has as many commands (like Nagle's algorithm, RFC 896). Under
//! load entries are few and large, and a command that arrives at an idle queue never waits.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot, watch},
    time::Instant,
};
use xebec_store_core::Command;

use crate::{error::RequestFailure, types::Outcome, wire};

/// Maximum commands per log entry.
pub(crate) const BATCH_COMMANDS_MAX: usize = 4_096;
/// Maximum command bytes per log entry. A single larger command gets its own entry.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// This many commands always justify a second in-flight entry.
const ENOUGH_COMMANDS: usize = 256;
/// Maximum queued commands (etcd rejects at 5,000 committed but unapplied entries).
const WAITING_MAX: usize = 20_000;

/// The receiver of commands' outcomes.
pub(crate) enum Reply {
    /// A local client's request, for one command.
    One(oneshot::Sender<Result<Outcome, RequestFailure>>),
    /// A follower's forwarded batch of this many commands.
    Many(usize, oneshot::Sender<Result<Vec<Outcome>, RequestFailure>>),
}

impl Reply {
    fn count(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Many(count, _) => *count,
        }
    }

    /// Sends the next outcomes, of which there must be enough, or the batch's failure.
    fn send(self, outcomes: &mut Result<impl Iterator<Item = Outcome>, RequestFailure>) {
        let is_gone = match (self, outcomes) {
            (Self::One(reply), Ok(outcomes)) => outcomes.next().is_none_or(|outcome| reply.send(Ok(outcome)).is_err()),
            (Self::One(reply), Err(failure)) => reply.send(Err(failure.clone())).is_err(),
            (Self::Many(count, reply), Ok(outcomes)) => reply.send(Ok(outcomes.take(count).collect())).is_err(),
            (Self::Many(_, reply), Err(failure)) => reply.send(Err(failure.clone())).is_err(),
        };
        if is_gone {
            tracing::trace!("proposal was cancelled by the client before it was applied");
        }
    }
}

/// Commands that were queued together and go into the same entry.
struct Group {
    bytes: usize,
    deadline: Instant,
    reply: Reply,
}

#[derive(Default)]
struct State {
    commands: VecDeque<Command>,
    groups: VecDeque<Group>,
    /// The command count of each in-flight entry.
    in_flight: Vec<usize>,
    is_closed: bool,
}

impl State {
    fn may_propose(&self) -> bool {
        let waiting = self.commands.len();
        match self.in_flight[..] {
            [] => waiting > 0,
            [one] => waiting >= one.min(ENOUGH_COMMANDS),
            // At most two: one being replicated while another is applied.
            _ => false,
        }
    }

    /// Takes as many groups as fit into an entry, at least one.
    fn take(&mut self) -> (Vec<Command>, Vec<Group>) {
        let mut count = 0;
        let mut bytes = 0;
        let fitting = self.groups.iter().take_while(|group| {
            count += group.reply.count();
            bytes += group.bytes;
            count <= BATCH_COMMANDS_MAX && bytes <= BATCH_BYTES_MAX
        });
        let fitting = fitting.count().max(1).min(self.groups.len());
        let groups: Vec<Group> = self.groups.drain(..fitting).collect();
        let count: usize = groups.iter().map(|group| group.reply.count()).sum();
        (self.commands.drain(..count).collect(), groups)
    }
}

/// A member's queued commands.
#[derive(Default)]
pub(crate) struct Proposals {
    state: Mutex<State>,
    proposable: Notify,
    /// The highest commit index that a follower's readers are waiting for.
    commit_wanted: watch::Sender<u64>,
}

impl Proposals {
    /// Queues all of these commands or none.
    pub fn push(
        &self,
        commands: impl AsRef<[Command]> + IntoIterator<Item = Command>,
        deadline: Instant,
        reply: Reply,
    ) -> Result<(), RequestFailure> {
        let count = commands.as_ref().len();
        debug_assert_eq!(count, reply.count());
        let bytes = commands.as_ref().iter().map(wire::weight_bytes).sum();

        let mut state = self.state.lock();
        if state.is_closed {
            return Err(RequestFailure::Stopped);
        }
        if state.commands.len() + count > WAITING_MAX {
            return Err(RequestFailure::TooManyRequests);
        }

        state.commands.extend(commands);
        state.groups.push_back(Group { bytes, deadline, reply });
        if state.may_propose() {
            self.proposable.notify_one();
        }
        Ok(())
    }

    /// Waits until the next batch may be proposed, and returns it.
    pub async fn next(self: &Arc<Self>) -> ProposalBatch {
        loop {
            {
                let mut state = self.state.lock();
                if state.may_propose() {
                    let (commands, groups) = state.take();
                    state.in_flight.push(commands.len());
                    return ProposalBatch {
                        in_flight: Some(InFlight { proposals: self.clone(), count: commands.len() }),
                        commands,
                        groups,
                    };
                }
            }
            self.proposable.notified().await;
        }
    }

    /// Whether another entry will follow the current one soon.
    pub fn is_busy(&self) -> bool {
        let state = self.state.lock();
        state.in_flight.len() > 1 || !state.commands.is_empty()
    }

    /// Records that a follower's readers wait for this committed index.
    pub fn want_commit(&self, index: u64) {
        self.commit_wanted.send_if_modified(|wanted| {
            let is_news = index > *wanted;
            *wanted = index.max(*wanted);
            is_news
        });
    }

    /// Resolves when readers wait for an index above `told`.
    pub async fn more_wanted_than(&self, told: u64) {
        if self.commit_wanted.subscribe().wait_for(|wanted| *wanted > told).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Rejects further commands, and fails the queued ones.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.commands.clear();
        let groups = std::mem::take(&mut state.groups);
        drop(state);
        drop(groups);
    }

    fn arrived(&self, count: usize) {
        let mut state = self.state.lock();
        if let Some(at) = state.in_flight.iter().position(|known| *known == count) {
            state.in_flight.swap_remove(at);
        }
        if state.may_propose() {
            self.proposable.notify_one();
        }
    }
}

/// Guard that counts an entry as in flight.
pub(crate) struct InFlight {
    proposals: Arc<Proposals>,
    count: usize,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.proposals.arrived(self.count);
    }
}

/// The commands of one entry, and their receivers.
pub(crate) struct ProposalBatch {
    pub commands: Vec<Command>,
    groups: Vec<Group>,
    in_flight: Option<InFlight>,
}

impl ProposalBatch {
    /// The latest deadline among its commands.
    pub fn deadline(&self) -> Instant {
        self.groups.iter().map(|group| group.deadline).max().unwrap_or_else(Instant::now)
    }

    /// Takes the commands out.
    pub fn take_commands(&mut self) -> Vec<Command> {
        std::mem::take(&mut self.commands)
    }

    /// Stops counting this entry as in flight, so that the next can be proposed.
    pub fn release_slot(&mut self) {
        self.in_flight = None;
    }

    /// Responds to all receivers, with one outcome per command or with a common failure.
    pub fn answer(self, outcomes: Result<Vec<Outcome>, RequestFailure>) {
        // Let the next entry be proposed while the responses are sent.
        drop(self.in_flight);
        let count: usize = self.groups.iter().map(|group| group.reply.count()).sum();
        let mut outcomes = match outcomes {
            Ok(outcomes) if outcomes.len() != count => {
                Err(RequestFailure::Malformed(format!("{} outcomes for {count} commands", outcomes.len())))
            }
            outcomes => outcomes.map(Vec::into_iter),
        };
        self.groups.into_iter().for_each(|group| group.reply.send(&mut outcomes));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn push(proposals: &Proposals, count: usize) -> oneshot::Receiver<Result<Vec<Outcome>, RequestFailure>> {
        let (reply, answer) = oneshot::channel();
        let commands = vec![Command::Compact { revision: xebec_store_core::Revision(1) }; count];
        proposals.push(commands, Instant::now(), Reply::Many(count, reply)).unwrap();
        answer
    }

    #[tokio::test]
    async fn a_second_entry_is_proposed_when_it_is_as_large_as_the_first_and_never_a_third() {
        let proposals = Arc::new(Proposals::default());
        let _waiting = push(&proposals, 3);
        let first = proposals.next().await;
        assert_eq!((first.commands.len(), proposals.is_busy()), (3, false));

        let _waiting = push(&proposals, 2);
        assert!(proposals.next().now_or_never().is_none());
        assert!(proposals.is_busy());

        let _waiting = push(&proposals, 2);
        let second = proposals.next().now_or_never().unwrap();
        assert_eq!(second.commands.len(), 4);

        let _waiting = push(&proposals, 100);
        assert!(proposals.next().now_or_never().is_none());

        // With the first entry done, the rest is enough for a second in-flight entry.
        first.answer(Err(RequestFailure::Timeout));
        let mut third = proposals.next().now_or_never().unwrap();
        assert_eq!(third.commands.len(), 100);

        let _waiting = push(&proposals, 1);
        assert!(proposals.next().now_or_never().is_none());
        third.release_slot();
        drop(second);
        assert_eq!(proposals.next().now_or_never().unwrap().commands.len(), 1);
    }

    #[tokio::test]
    async fn commands_queued_together_are_answered_together() {
        let proposals = Arc::new(Proposals::default());
        let large = push(&proposals, BATCH_COMMANDS_MAX);
        let small = push(&proposals, 1);
        let pending = proposals.next().await;
        assert_eq!(pending.commands.len(), BATCH_COMMANDS_MAX);
        pending.answer(Ok(Vec::new()));
        assert!(matches!(large.await.unwrap(), Err(RequestFailure::Malformed(_))));
        let pending = proposals.next().await;
        pending.answer(Ok(vec![Err(xebec_store_core::RequestError::Compacted)]));
        assert_eq!(small.await.unwrap().unwrap().len(), 1);
        let waiting = push(&proposals, 1);
        proposals.close();
        assert!(waiting.await.is_err());
        let (reply, _answer) = oneshot::channel();
        assert!(matches!(
            proposals.push(Vec::new(), Instant::now(), Reply::Many(0, reply)),
            Err(RequestFailure::Stopped)
        ));
    }
}
