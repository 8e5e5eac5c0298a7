//! Keeps the JSON of protobuf objects for a while after a client asked for it. Entries point to it weakly.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// JSON that a process keeps, of all resources together.
const BYTES_MAX: usize = 128 * 1024 * 1024;
/// Time after which it is dropped, and encoded again for the next client.
const AGE_MAX: Duration = Duration::from_secs(10);

pub(super) static RECENT_JSON: Mutex<RecentJson> = Mutex::new(RecentJson::new());

/// Encodings, the oldest first.
pub(super) struct RecentJson {
    kept: VecDeque<(Instant, Arc<Bytes>)>,
    bytes: usize,
}

impl RecentJson {
    const fn new() -> Self {
        Self { kept: VecDeque::new(), bytes: 0 }
    }

    pub(super) fn keep(&mut self, json: Arc<Bytes>, now: Instant) {
        self.bytes += json.len();
        self.kept.push_back((now, json));
        self.trim(now);
    }

    pub(super) fn trim(&mut self, now: Instant) {
        while let Some((_, json)) =
            self.kept.pop_front_if(|(since, _)| self.bytes > BYTES_MAX || now - *since > AGE_MAX)
        {
            self.bytes -= json.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_dropped_by_size_and_by_age() {
        let mut recent = RecentJson::new();
        let now = Instant::now();
        let json = Arc::new(Bytes::from(vec![b' '; BYTES_MAX / 128]));

        for _ in 0..200 {
            recent.keep(json.clone(), now);
        }
        assert_eq!(Arc::strong_count(&json), 1 + 128);

        recent.trim(now + AGE_MAX * 2);
        assert_eq!(Arc::strong_count(&json), 1);
    }
}
