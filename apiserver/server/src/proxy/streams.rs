//! A limit on one user's open streams to one node. A kubelet sees only the API server, and cannot tell its users apart.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use xebec_api::Status;

/// With three masters, one user still leaves a quarter of a kubelet's connections and tunnels free.
const STREAMS_MAX: usize = 250;

/// The numbers of open logs, exec sessions and proxied requests, by user and node.
#[derive(Clone, Default)]
pub struct NodeStreams(Arc<Mutex<HashMap<(String, String), usize>>>);

/// One open stream, until it is dropped.
pub struct StreamPermit {
    streams: NodeStreams,
    key: (String, String),
}

impl NodeStreams {
    /// # Errors
    /// 429 at the limit.
    pub fn open(&self, user: &str, node: &str) -> Result<StreamPermit, Status> {
        let key = (user.to_owned(), node.to_owned());
        let mut streams = self.0.lock();
        let open = streams.entry(key.clone()).or_default();
        if *open >= STREAMS_MAX {
            let why = format!("user {user:?} has reached the limit of {STREAMS_MAX} open streams to node {node:?}");
            return Err(Status::too_many_requests(why, 1));
        }

        *open += 1;
        Ok(StreamPermit { streams: self.clone(), key })
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut streams = self.streams.0.lock();
        match streams.get_mut(&self.key) {
            Some(open) if *open > 1 => *open -= 1,
            _ => drop(streams.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_for_one_user_and_one_node() {
        let streams = NodeStreams::default();
        let held: Vec<_> = std::iter::from_fn(|| streams.open("alice", "n1").ok()).collect();
        assert_eq!(held.len(), STREAMS_MAX);
        assert!(streams.open("alice", "n2").is_ok() && streams.open("bob", "n1").is_ok());

        drop(held);
        assert!(streams.0.lock().is_empty());
    }
}
