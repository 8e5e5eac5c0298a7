//! Applies a pod's allocated [pod-level resources](pod_level) to its cgroup: what grows before the containers are resized, and what
//! shrinks after them.

use std::{fs, io};

use xebec_node_core::{pod_level, resize, resources};

use super::worker::{Step, Worker};

/// The files that hold a cgroup's memory usage, on cgroup v2 and v1.
const USAGE_FILES: [&str; 2] = ["memory.current", "memory.usage_in_bytes"];

impl Worker {
    /// Writes the limits of the pod's cgroup, and completes a resize of its own resources once its containers have theirs.
    pub(super) async fn resize_pod(&self, step: &Step) -> io::Result<()> {
        let widened = self.limit_pod(step).await;
        if !pod_level::is_due(&step.pod, &self.state.lock()) {
            return widened;
        }

        let outcome = match widened {
            Ok(()) => self.complete_pod_resize(step).await,
            failed => failed,
        };
        outcome.inspect_err(|error| self.report_resize_error(&step.pod, &error.to_string()))
    }

    async fn complete_pod_resize(&self, step: &Step) -> io::Result<()> {
        if resize::is_due_for_containers(&step.pod, &step.actual, &self.state.lock()) {
            return Ok(());
        }
        self.check_memory_usage(step)?;

        let applied = self.state.lock().pod_resources.replace(pod_level::of(&step.pod));
        if let Err(error) = self.limit_pod(step).await {
            self.state.lock().pod_resources = applied;
            return Err(error);
        }

        // This step's status was published before.
        self.wake.notify_one();
        self.kubelet.settings.allocations.update(|all| all.set_applied_pod_resources(&step.pod))
    }

    /// On cgroup v2, a limit below the usage kills a container.
    fn check_memory_usage(&self, Step { pod, actual, .. }: &Step) -> io::Result<()> {
        let Some(cgroups) = self.kubelet.cgroups() else { return Ok(()) };
        let Some(limit) = resources::pod_limit(pod, "memory") else { return Ok(()) };
        let current = resources::pod_limit(&resize::as_running(pod, actual, &self.state.lock()), "memory");
        if current.is_some_and(|current| limit >= current) {
            return Ok(());
        }

        let dir = cgroups.pod_dir("memory", pod);
        let read = |file: &str| -> Option<i64> { fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok() };
        if USAGE_FILES.into_iter().find_map(read).is_some_and(|usage| usage >= limit) {
            return Err(io::Error::other(format!(
                "cannot decrease memory limits: attempting to set pod memory limit ({limit}) below current usage"
            )));
        }
        Ok(())
    }
}
