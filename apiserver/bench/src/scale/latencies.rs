//! The time from a pod's creation until it is ready, and from then until nodes know it as an endpoint.
//!
//! Both are timed by the benchmark's own watches, since the API's timestamps have whole seconds. Hollow nodes drop their endpoints
//! unread, so a few probes watch them with a node's identity and a node's cache, on every master.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use tokio_util::sync::{CancellationToken, DropGuard};
use xebec_cached_pod::CachedPod;
use xebec_client::watch_endpoint_slices;

use super::{
    cluster::{Cluster, PING_TIMEOUT, STALL_MAX},
    observer::is_ready,
};
use crate::{api::until, credentials::connect};

const PROBES: usize = 6;

/// When each step of a pod's start was first seen.
struct Start {
    created: Instant,
    ready: Option<Instant>,
    known: [Option<Instant>; PROBES],
}

/// By the pod's UID.
#[derive(Default)]
struct Starts(HashMap<String, Start>);

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Latencies {
    pub to_ready: Vec<Duration>,
    pub to_last_node: Vec<Duration>,
}

impl Starts {
    fn of(&mut self, uid: &str, now: Instant) -> &mut Start {
        self.0.entry(uid.to_owned()).or_insert(Start { created: now, ready: None, known: [None; PROBES] })
    }

    fn saw_pod(&mut self, pod: &CachedPod, now: Instant) {
        let start = self.of(pod.metadata.uid.as_deref().unwrap_or_default(), now);
        if is_ready(pod) {
            start.ready.get_or_insert(now);
        }
    }

    fn saw_slice(&mut self, probe: usize, slice: &EndpointSlice, now: Instant) {
        for endpoint in &slice.endpoints {
            if endpoint.conditions.as_ref().is_some_and(|conditions| conditions.ready == Some(true))
                && let Some(uid) = endpoint.target_ref.as_ref().and_then(|pod| pod.uid.as_ref())
            {
                self.of(uid, now).known[probe].get_or_insert(now);
            }
        }
    }

    fn latencies(&self, since: Instant) -> Latencies {
        let mut latencies = Latencies::default();
        for start in self.0.values().filter(|start| start.created >= since) {
            let Some(ready) = start.ready else { continue };
            latencies.to_ready.push(ready - start.created);

            if let Some(last) = start.known.iter().try_fold(ready, |last, known| Some(last.max((*known)?))) {
                latencies.to_last_node.push(last - ready);
            }
        }
        latencies
    }
}

/// Times the starts of all pods from now on.
pub struct Timer {
    starts: Arc<Mutex<Starts>>,
    _probes: DropGuard,
}

fn lock(starts: &Mutex<Starts>) -> MutexGuard<'_, Starts> {
    starts.lock().expect("no holder of the lock panics")
}

impl Timer {
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        let stop = CancellationToken::new();
        let timer = Self { starts: Arc::default(), _probes: stop.clone().drop_guard() };

        let starts = Arc::downgrade(&timer.starts);
        cluster.observer.pods.on_change(move |change| {
            if let (Some(pod), Some(starts)) = (&change.new, starts.upgrade()) {
                lock(&starts).saw_pod(pod, Instant::now());
            }
        });

        let kubeconfig = cluster.credentials.kubeconfig(&cluster.servers[0], "system:node:probe", "system:nodes")?;
        for (probe, server) in cluster.servers.chunks(1).cycle().take(PROBES).enumerate() {
            let client = connect(&kubeconfig, server).await?.with_ping_timeout(PING_TIMEOUT).client()?;
            let starts = Arc::clone(&timer.starts);
            watch_endpoint_slices(client, stop.clone()).on_change(move |change| {
                if let Some(slice) = &change.new {
                    lock(&starts).saw_slice(probe, slice, Instant::now());
                }
            });
        }
        Ok(timer)
    }

    /// The latencies of the pods created `since`, once all probes know this many of them as `endpoints`.
    pub async fn latencies(&self, since: Instant, endpoints: usize) -> Result<Latencies> {
        let complete = async || {
            let latencies = lock(&self.starts).latencies(since);
            ensure!(latencies.to_last_node.len() >= endpoints, "they know {}", latencies.to_last_node.len());
            Ok(latencies)
        };
        until(&format!("nodes know {endpoints} endpoints"), STALL_MAX, complete).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn an_endpoint_counts_when_the_last_probe_first_sees_it_ready() {
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        let pod = |ready: &str| json!({"metadata": {"uid": "p"}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        let slice = |ready: bool| json!({"endpoints": [{"targetRef": {"uid": "p"}, "conditions": {"ready": ready}}]});

        let mut starts = Starts::default();
        starts.saw_pod(&from_value(pod("False")).unwrap(), at(1));
        starts.saw_pod(&from_value(pod("True")).unwrap(), at(3));
        for probe in 0..PROBES {
            starts.saw_slice(probe, &from_value(slice(probe > 0)).unwrap(), at(4));
        }
        assert_eq!(starts.latencies(begun), Latencies { to_ready: vec![Duration::from_secs(2)], to_last_node: vec![] });

        for seconds in [8, 9] {
            starts.saw_slice(0, &from_value(slice(true)).unwrap(), at(seconds));
        }
        assert_eq!(starts.latencies(begun).to_last_node, [Duration::from_secs(5)]);
        assert_eq!(starts.latencies(at(2)), Latencies::default());
    }
}
