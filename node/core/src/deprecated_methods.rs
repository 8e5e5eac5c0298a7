//! Released methods that have a successor. Rust allows a method only in the crate of its type; all other deprecated items are in
//! the top-level `deprecated/`.

#![allow(deprecated, reason = "the methods call each other")]

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod};

use crate::{
    allocation::Allocations,
    backoff::Backoff,
    cgroup::{Config, Limits, Version},
    cpu_policy::{NotEnoughCpus, StaticPolicy},
    eviction::Threshold,
    pod,
    resource_managers::{Managers, Refusal},
    runtime_features::{HandlerFeatures, RuntimeFeatures},
    security::{self, HostSecurity, Rejection, admit_sandbox},
};

impl Backoff {
    /// Notes that `key` is tried again after a failure: the next one waits twice as long.
    #[deprecated(note = "use `next_after`")]
    pub fn next(&mut self, key: &str, now: Timestamp) {
        self.next_after(key, now, now);
    }
}

impl Limits {
    /// The interface files and their values. A file's name begins with its controller.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn files(self, version: Version) -> Vec<(&'static str, String)> {
        Config::from(self).files(version)
    }

    /// The same settings as properties of a slice (systemd.resource-control(5)).
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn systemd_properties(self, version: Version) -> Vec<String> {
        Config::from(self).systemd_properties(version)
    }
}

impl Allocations {
    /// Gives a pod the exclusive CPUs that it is entitled to, unless it has them.
    ///
    /// # Errors
    /// Too few are free.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn assign_cpus(&mut self, pod: &Pod, policy: &StaticPolicy) -> Result<(), NotEnoughCpus> {
        // The other refusals need options or managers that the released items cannot name.
        match self.place(pod, Managers { cpus: Some(policy), ..Managers::default() }) {
            Err(Refusal::Cpus(error)) => Err(error),
            _ => Ok(()),
        }
    }
}

impl Threshold {
    /// Whether so little is free that the threshold is crossed. A size of 0 means that nothing is known.
    #[deprecated(note = "compare with `amount`")]
    #[must_use]
    #[allow(clippy::cast_precision_loss)] // Thresholds are coarse; a petabyte is still exact to the byte.
    pub fn is_crossed(self, free_bytes: u64, size_bytes: u64) -> bool {
        let free = free_bytes as f64;
        let size = size_bytes as f64;

        size_bytes > 0
            && match self {
                Self::Percent(percent) => free * 100.0 < size * percent,
                Self::Bytes(bytes) => free < bytes,
            }
    }
}

impl HostSecurity {
    /// [`Self::admit_on`] a runtime without optional features, with the checks that otherwise wait for the runtime handler.
    ///
    /// # Errors
    /// The first field that is invalid or cannot be enforced.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn admit(&self, pod: &Pod) -> Result<(), Rejection> {
        self.admit_on(pod, &RuntimeFeatures::default())?;
        admit_sandbox(pod, HandlerFeatures::default())?;
        pod::containers(pod).try_for_each(|each| security::admit_mounts(each, HandlerFeatures::default()))
    }

    /// [`Self::admit_container_on`] a runtime handler without optional features.
    ///
    /// # Errors
    /// The first field that is invalid or cannot be enforced.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn admit_container(&self, pod: &Pod, container: &Container) -> Result<(), Rejection> {
        self.admit_container_on(pod, container, HandlerFeatures::default())
    }

    /// Checks a pod with its regular and init containers. Ephemeral containers are checked when they start.
    ///
    /// # Errors
    /// The first field that is invalid or cannot be enforced.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn admit_on(&self, pod: &Pod, runtime: &RuntimeFeatures) -> Result<(), Rejection> {
        security::admit(self, pod, runtime)
    }

    /// Checks one container, with what it inherits from its pod.
    ///
    /// # Errors
    /// The first field that is invalid or cannot be enforced.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn admit_container_on(
        &self,
        pod: &Pod,
        container: &Container,
        handler: HandlerFeatures,
    ) -> Result<(), Rejection> {
        security::admit_container(self, pod, container, handler)
    }
}
