//! The history of client operations.

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64, Ordering},
};

use parking_lot::Mutex;
use xebec_proto::mvccpb::{Event, KeyValue};

/// A client request.
#[derive(Debug, Clone)]
#[allow(missing_docs, reason = "the fields are those of etcd's requests")]
pub enum Ask {
    Put {
        key: String,
        value: String,
        lease: i64,
    },
    Delete {
        key: String,
        range_end: String,
    },
    /// Writes `value` to `key` if its last modification is `expected`, and reads the key otherwise.
    CompareAndSet {
        key: String,
        expected: i64,
        value: String,
    },
    /// Puts `value` to all of `keys` in one transaction.
    PutAll {
        keys: Vec<String>,
        value: String,
    },
    Range {
        key: String,
        range_end: String,
        serializable: bool,
        revision: i64,
        /// By RangeStream, in chunks.
        streamed: bool,
    },
    Compact {
        revision: i64,
    },
    Grant {
        id: i64,
        ttl_seconds: i64,
    },
    KeepAlive {
        id: i64,
    },
    Revoke {
        id: i64,
    },
}

/// The outcome of a request.
#[derive(Debug, Clone)]
#[allow(missing_docs, reason = "the fields are those of etcd's responses")]
pub enum Answer {
    Put {
        revision: i64,
        prev: Option<KeyValue>,
    },
    Delete {
        revision: i64,
        deleted: i64,
        prev: Vec<KeyValue>,
    },
    CompareAndSet {
        revision: i64,
        succeeded: bool,
        seen: Vec<KeyValue>,
    },
    PutAll {
        revision: i64,
        succeeded: bool,
    },
    Range {
        revision: i64,
        kvs: Vec<KeyValue>,
    },
    Compact,
    Grant {
        ttl_seconds: i64,
    },
    /// A TTL of 0: no such lease.
    KeepAlive {
        ttl_seconds: i64,
    },
    Revoke {
        revision: i64,
    },
    /// It definitely did not take effect.
    Refused(String),
    /// It may have taken effect, or may still.
    Unknown(String),
}

/// One request of a client.
#[derive(Debug, Clone)]
pub struct Operation {
    /// The client.
    pub client: usize,
    /// The member.
    pub member: usize,
    /// The member's boot count.
    pub boot: u64,
    /// The request.
    pub ask: Ask,
    /// The tick before it was sent. Ticks totally order all events.
    pub began: u64,
    /// The tick after the response.
    pub ended: u64,
    /// When it began, in simulated milliseconds.
    pub began_millis: u64,
    /// When it ended.
    pub ended_millis: u64,
    /// The answer.
    pub answer: Answer,
}

/// What a watcher received, in order.
#[derive(Debug, Clone)]
pub enum Seen {
    /// A stream started at this revision (0 for the current one, which is in the header).
    Started { from: i64, header: i64 },
    /// One response.
    Events {
        /// Its events.
        events: Vec<Event>,
        /// The highest compaction revision requested by then.
        compacting: i64,
    },
    /// A progress notification.
    Progress(i64),
    /// The watch was canceled with this compact revision.
    Compacted(i64),
    /// The stream broke.
    Broken,
}

/// A watcher's record.
#[derive(Debug, Clone, Default)]
pub struct Watched {
    /// The watched prefix.
    pub prefix: String,
    /// The received responses.
    pub seen: Vec<Seen>,
    /// Everything up to here was received, as far as the watcher can know.
    pub reached: i64,
}

/// The history recorded by all clients. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct History {
    ticks: Arc<AtomicU64>,
    compacting: Arc<AtomicI64>,
    operations: Arc<Mutex<Vec<Operation>>>,
    watchers: Arc<Mutex<Vec<Watched>>>,
}

impl History {
    /// The next tick.
    #[must_use]
    pub fn tick(&self) -> u64 {
        self.ticks.fetch_add(1, Ordering::Relaxed)
    }

    /// Records that a compaction is about to be requested.
    pub fn compacts(&self, revision: i64) {
        self.compacting.fetch_max(revision, Ordering::Relaxed);
    }

    /// The highest compaction revision requested so far.
    #[must_use]
    pub fn compacting(&self) -> i64 {
        self.compacting.load(Ordering::Relaxed)
    }

    /// Adds a finished operation.
    pub fn add(&self, operation: Operation) {
        self.operations.lock().push(operation);
    }

    /// Operations so far.
    #[must_use]
    pub fn count(&self) -> usize {
        self.operations.lock().len()
    }

    /// All operations.
    #[must_use]
    pub fn operations(&self) -> Vec<Operation> {
        self.operations.lock().clone()
    }

    /// A new watcher's number.
    #[must_use]
    pub fn add_watcher(&self, prefix: &str) -> usize {
        let mut watchers = self.watchers.lock();
        watchers.push(Watched { prefix: prefix.to_owned(), ..Watched::default() });
        watchers.len() - 1
    }

    /// Records what a watcher received and the revision that it reached.
    pub fn saw(&self, watcher: usize, seen: Seen, reached: i64) {
        let mut watchers = self.watchers.lock();
        watchers[watcher].seen.push(seen);
        watchers[watcher].reached = watchers[watcher].reached.max(reached);
    }

    /// All watchers.
    #[must_use]
    pub fn watchers(&self) -> Vec<Watched> {
        self.watchers.lock().clone()
    }
}
