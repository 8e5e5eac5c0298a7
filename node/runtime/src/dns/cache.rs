//! The responses of upstream servers, for as long as their records allow.

use std::{collections::HashMap, time::Duration};

use hickory_proto::op::{Message, ResponseCode};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Longest time that a response is kept, in seconds, as in kubeadm's CoreDNS.
const TTL_SECONDS_MAX: u32 = 30;
/// Responses kept; at the limit the expired ones go, or else all.
const ENTRIES_MAX: usize = 4096;
/// Largest response that is kept, in bytes.
const RESPONSE_BYTES_MAX: usize = 4096;

/// By the query without its ID, so that flags and EDNS options count, and whether it came by TCP.
#[derive(Default)]
pub(super) struct Cache(Mutex<HashMap<(Vec<u8>, bool), Entry>>);

struct Entry {
    response: Message,
    stored: Instant,
    expires: Instant,
}

impl Cache {
    /// The response with what is left of its TTLs. Its ID is the first query's.
    pub(super) fn get(&self, query: &[u8], tcp: bool) -> Option<Vec<u8>> {
        let entries = self.0.lock();
        let entry = entries.get(&(query.to_vec(), tcp)).filter(|entry| Instant::now() < entry.expires)?;

        let mut response = entry.response.clone();
        let age = entry.stored.elapsed().as_secs() as u32;
        for record in response.answers.iter_mut().chain(&mut response.authorities).chain(&mut response.additionals) {
            record.ttl = record.ttl.saturating_sub(age);
        }
        response.to_vec().ok()
    }

    pub(super) fn put(&self, query: &[u8], tcp: bool, bytes: &[u8]) {
        if bytes.len() > RESPONSE_BYTES_MAX {
            return;
        }
        let Ok(response) = Message::from_vec(bytes) else { return };

        let is_final = matches!(response.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
        if !is_final || response.metadata.truncation {
            return;
        }

        // A negative response has its TTL in the SOA among its authorities (RFC 2308).
        let ttl = response.answers.iter().chain(&response.authorities).map(|record| record.ttl).min();
        let Some(ttl) = ttl else { return };

        let stored = Instant::now();
        let mut entries = self.0.lock();
        if entries.len() >= ENTRIES_MAX {
            entries.retain(|_, entry| stored < entry.expires);
            if entries.len() >= ENTRIES_MAX * 3 / 4 {
                entries.clear();
            }
        }

        let expires = stored + Duration::from_secs(ttl.min(TTL_SECONDS_MAX).into());
        entries.insert((query.to_vec(), tcp), Entry { response, stored, expires });
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::{Name, RData, Record, rdata::A};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_response_ages_and_expires() {
        let cache = Cache::default();
        let mut response = Message::query();
        response.add_answer(Record::from_rdata(Name::root(), 10, RData::A(A::new(192, 0, 2, 7))));
        cache.put(b"q", false, &response.to_vec().unwrap());
        let ttl = || cache.get(b"q", false).map(|bytes| Message::from_vec(&bytes).unwrap().answers[0].ttl);
        tokio::time::advance(Duration::from_secs(4)).await;
        assert_eq!(ttl(), Some(6));
        tokio::time::advance(Duration::from_secs(6)).await;
        assert_eq!(ttl(), None);
    }
}
