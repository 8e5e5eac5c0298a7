//! Reading the journal that this master's API server writes. Its disk may hang, so each read has a deadline.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use tokio::sync::Semaphore;
use xebec_installer_core::args;
use xebec_journal_core::{Block, Span};
use xebec_journal_disk::{Follower, Reader};

use crate::{backup::directory::in_turn, machine::Machine};

/// The first read walks the headers of all blocks. It goes on after this, and a later one finds it done.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether the master's API server records a journal. A retention of zero turns it off.
pub fn is_recorded(machine: &Machine) -> bool {
    let retention = args::value(&machine.config.args.apiserver, "journal-retention");
    retention.is_none_or(|retention| retention.bytes().any(|byte| matches!(byte, b'1'..=b'9')))
}

pub fn journal_dir(machine: &Machine) -> PathBuf {
    let own = args::value(&machine.config.args.apiserver, "journal-dir");
    own.map_or_else(|| machine.master_dir().join("journal"), PathBuf::from)
}

pub struct Source {
    follower: Arc<Mutex<Follower>>,
    turn: Arc<Semaphore>,
}

/// What a journal has behind a revision, up to its next gap.
#[derive(Default)]
pub struct News {
    /// The last of the revisions that are lacking before these.
    pub gap_end: Option<i64>,
    /// The last revision, and when that was the store's newest.
    pub end: Option<(i64, Timestamp)>,
    /// Without those that have no change.
    pub blocks: Vec<Block>,
    pub has_more: bool,
}

impl Source {
    pub fn new(machine: &Machine, store_id: u64) -> Self {
        let follower = Arc::new(Mutex::new(Follower::new(&journal_dir(machine), store_id)));
        Self { follower, turn: Arc::new(Semaphore::new(1)) }
    }

    /// From its first revision to its last; `None` if it is empty.
    pub async fn span(&self) -> Result<Option<Span>> {
        self.call(|reader| Ok(reader.coverage().span)).await
    }

    pub async fn read(&self, revision: i64, bytes_max: usize) -> Result<News> {
        self.call(move |reader| news(reader, revision, bytes_max)).await
    }

    async fn call<T: Send + 'static>(&self, work: impl FnOnce(&Reader) -> Result<T> + Send + 'static) -> Result<T> {
        let follower = Arc::clone(&self.follower);
        let read = move || {
            let reader = follower.lock().unwrap_or_else(PoisonError::into_inner).reader()?;
            work(&reader)
        };
        in_turn(&self.turn, READ_TIMEOUT, read).await.context("failed to read the journal")
    }
}

fn news(reader: &Reader, revision: i64, bytes_max: usize) -> Result<News> {
    let mut news = News::default();
    for block in reader.blocks(revision + 1, reader.last_revision(), bytes_max) {
        let span = block.header().span;
        match news.end {
            None if span.first_revision > revision + 1 => news.gap_end = Some(span.first_revision - 1),
            Some((last, _)) if span.first_revision > last + 1 => break,
            _ => {}
        }

        news.end = Some((span.last_revision, span.latest));
        if !block.entries()?.is_empty() {
            news.blocks.push(block);
        }
    }

    news.has_more = news.end.is_some_and(|(last, _)| last < reader.last_revision());
    Ok(news)
}
