//! The writer thread's command queue.

use std::collections::VecDeque;

use parking_lot::{Condvar, Mutex};

use crate::error::LogError;

/// A completion callback, run on the writer thread.
pub(crate) type Done = Box<dyn FnOnce(Result<(), LogError>) + Send>;

/// The limit on queued bytes, not counting the last append. Producers check [`Queue::has_room`] first and are never
/// blocked here, since they may have peers to answer.
const PENDING_BYTES_MAX: usize = 128 << 20;

pub(crate) enum Command<E> {
    Append { entries: Vec<E>, done: Done },
    SaveVote { vote: Vec<u8>, done: Done },
    SetFloor { floor: u64, done: Done },
    TruncateFrom { index: u64, done: Done },
    Purge { index: u64, marker: Vec<u8> },
    Stop,
}

/// A bounded queue with one consumer that drains it at once.
pub(crate) struct Queue<E> {
    inner: Mutex<Inner<E>>,
    filled: Condvar,
}

struct Inner<E> {
    commands: VecDeque<Command<E>>,
    pending_bytes: usize,
    closed: Option<String>,
}

impl<E> Queue<E> {
    pub fn new() -> Self {
        Self {
            inner: Mutex::new(Inner { commands: VecDeque::new(), pending_bytes: 0, closed: None }),
            filled: Condvar::new(),
        }
    }

    /// Whether the queue accepts more.
    pub fn has_room(&self) -> bool {
        let inner = self.inner.lock();
        inner.pending_bytes <= PENDING_BYTES_MAX || inner.closed.is_some()
    }

    /// Queues a command, or gives back its callback's error if the writer is gone.
    pub fn push(&self, command: Command<E>, weight_bytes: usize) -> Result<(), LogError> {
        let mut inner = self.inner.lock();
        if let Some(reason) = &inner.closed {
            return Err(LogError::Closed { reason: reason.clone() });
        }
        inner.pending_bytes += weight_bytes;
        inner.commands.push_back(command);
        self.filled.notify_one();
        Ok(())
    }

    /// Waits for commands and takes all of them.
    pub fn take(&self) -> VecDeque<Command<E>> {
        let mut inner = self.inner.lock();
        while inner.commands.is_empty() {
            self.filled.wait(&mut inner);
        }
        self.take_all(&mut inner)
    }

    /// Takes the queued commands without waiting.
    pub fn take_queued(&self) -> VecDeque<Command<E>> {
        self.take_all(&mut self.inner.lock())
    }

    fn take_all(&self, inner: &mut Inner<E>) -> VecDeque<Command<E>> {
        inner.pending_bytes = 0;
        std::mem::take(&mut inner.commands)
    }

    /// Closes the queue and fails the queued commands.
    pub fn close(&self, reason: &str) {
        let mut inner = self.inner.lock();
        inner.closed.get_or_insert_with(|| reason.to_owned());
        let waiting = std::mem::take(&mut inner.commands);
        drop(inner);
        for command in waiting {
            if let Some(done) = command.into_done() {
                done(Err(LogError::Closed { reason: reason.to_owned() }));
            }
        }
    }
}

impl<E> Command<E> {
    fn into_done(self) -> Option<Done> {
        match self {
            Self::Append { done, .. }
            | Self::SaveVote { done, .. }
            | Self::SetFloor { done, .. }
            | Self::TruncateFrom { done, .. } => Some(done),
            Self::Purge { .. } | Self::Stop => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn push_does_not_block_when_the_queue_is_full() {
        let queue: Queue<()> = Queue::new();
        let push = |bytes| queue.push(Command::Purge { index: 1, marker: Vec::new() }, bytes);
        push(PENDING_BYTES_MAX).unwrap();
        assert!(queue.has_room());
        push(1).unwrap();
        assert!(!queue.has_room());
        // A vote, for instance.
        push(0).unwrap();
        assert_eq!(queue.take_queued().len(), 3);
        assert!(queue.has_room());
        push(PENDING_BYTES_MAX + 1).unwrap();
        queue.close("the disk is gone");
        assert!(queue.has_room(), "who waited must hear of it");
        push(1).unwrap_err();
    }
}
