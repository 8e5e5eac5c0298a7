//! Responses that cannot be watched, kept for a short time.

use std::{collections::HashMap, hash::Hash};

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

use super::ApiError;

/// Entries of one memo; at the limit it is emptied.
const ENTRIES_MAX: usize = 4096;

pub struct Memo<K, V> {
    ttl: Duration,
    entries: Mutex<HashMap<K, (Instant, V)>>,
}

impl<K: Hash + Eq + Clone, V: Clone> Memo<K, V> {
    pub fn new(ttl: Duration) -> Self {
        Self { ttl, entries: Mutex::default() }
    }

    /// The remembered value, or `fetch`'s. An expired value stands in for a while after a transient error.
    pub async fn get(&self, key: &K, fetch: impl Future<Output = Result<V, ApiError>>) -> Result<V, ApiError> {
        let known = self.entries.lock().get(key).cloned();
        let value = match known {
            Some((fetched, value)) if fetched.elapsed() < self.ttl => return Ok(value),
            Some((_, expired)) => {
                fetch.await.or_else(|error| if error.is_transient() { Ok(expired) } else { Err(error) })?
            }
            None => fetch.await?,
        };

        let mut entries = self.entries.lock();
        if entries.len() >= ENTRIES_MAX {
            entries.clear();
        }
        entries.insert(key.clone(), (Instant::now(), value.clone()));
        Ok(value)
    }

    pub fn clear(&self) {
        self.entries.lock().clear();
    }
}
