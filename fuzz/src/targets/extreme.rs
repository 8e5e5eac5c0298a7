//! Targets that feed valid, extreme objects to the pure cores of the controllers, the scheduler and the node agent.
//!
//! An input describes a small cluster: each part picks an object, and is the seed of edits to it. Nothing may panic, and memory
//! and work must follow the size of the objects, never a number in them.

mod cluster;
mod controllers;
mod device_taints;
mod devices;
mod node;
mod scheduler;

use anyhow::Result;
use serde_json::Value;
use xebec_extreme_objects::{ordinary, with_devices};

use self::cluster::Cluster;
use super::{Row, Target};
use crate::input::Input;

struct Extreme {
    /// The cluster before any edit.
    objects: &'static [Value],
    /// The kinds whose objects are edited; empty for all.
    kinds: &'static [&'static str],
    feed: fn(&Cluster),
}

impl Target for Extreme {
    fn seeds(&self) -> Result<Vec<Input>> {
        Ok((0..)
            .take(cluster::editable(self.objects, self.kinds).len())
            .map(|kind| Input::one(kind, *b"seed"))
            .collect())
    }

    fn run(&mut self, input: &Input) -> u64 {
        let cluster = Cluster::generate(self.objects, input, self.kinds);
        (self.feed)(&cluster);
        // Without coverage counters, a cluster of a new size is worth keeping.
        cluster.bytes() as u64 >> 12
    }

    /// [`Cluster::check`] has the bounds that matter. This one includes the generator.
    fn allocation_bytes_max(&self) -> usize {
        512 << 20
    }
}

pub(super) fn rows() -> Vec<Row> {
    let row = |name, about, make| Row { name, about, is_usual: true, make };
    vec![
        row("controllers", "valid, extreme objects for every reconciler", || {
            Ok(Box::new(Extreme { objects: ordinary(), kinds: &[], feed: controllers::feed }))
        }),
        row("scheduler", "the same for scheduling and preemption", || {
            Ok(Box::new(Extreme { objects: ordinary(), kinds: scheduler::KINDS, feed: scheduler::feed }))
        }),
        row("node", "the same for a node's pods, Services, DNS, routes and policies", || {
            Ok(Box::new(Extreme { objects: ordinary(), kinds: node::KINDS, feed: node::feed }))
        }),
        row("devices", "the same for the scheduler's device allocator", || {
            let feed = |cluster: &Cluster| {
                devices::feed(cluster);
                device_taints::feed(cluster);
            };
            Ok(Box::new(Extreme { objects: with_devices(), kinds: devices::KINDS, feed }))
        }),
    ]
}
