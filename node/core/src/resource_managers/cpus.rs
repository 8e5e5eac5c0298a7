//! The exclusive CPUs of one pod's containers.

use super::{NumaMask, Refusal, topology_manager::Demand};
use crate::{cpu_policy::StaticPolicy, cpu_set::CpuSet};

/// What is left for the next container of the pod.
pub(super) struct CpuPool<'a> {
    policy: &'a StaticPolicy,
    free: CpuSet,
    /// The CPUs of init containers, which have exited when the next container starts.
    reusable: CpuSet,
}

impl<'a> CpuPool<'a> {
    pub(super) fn new(policy: &'a StaticPolicy, taken: &CpuSet) -> Self {
        Self { policy, free: policy.free(taken), reusable: CpuSet::default() }
    }

    /// The reusable CPUs must be among the nodes: otherwise the pod would have more than it requests.
    pub(super) fn demand(&self, count: usize) -> Demand<'static> {
        let all = self.by_node(&self.policy.all());
        let available = self.by_node(&self.free.with(&self.reusable));
        let reusable = self.by_node(&self.reusable);
        let reusable_count = self.reusable.len();

        Demand::new(
            all.iter().map(|(id, _)| *id).collect(),
            |mask| sum(&all, mask) >= count,
            move |mask| sum(&available, mask) >= count && sum(&reusable, mask) == reusable_count,
        )
    }

    /// Takes reusable CPUs first, then those of the `nodes`, then any.
    pub(super) fn take(
        &mut self,
        count: usize,
        nodes: Option<NumaMask>,
        runs_to_completion: bool,
    ) -> Result<CpuSet, Refusal> {
        self.check_whole_cores(count)?;
        let policy = self.policy;

        let mut cpus = policy.take(&self.reusable, count.min(self.reusable.len()))?;
        if let Some(mask) = nodes {
            let local = policy.nodes.iter().filter(|(id, _)| mask.contains(**id));
            let local = local.flat_map(|(_, cpus)| cpus.iter()).collect::<CpuSet>().within(&self.free);
            cpus = cpus.with(&policy.take(&local, local.len().min(count - cpus.len()))?);
        }
        cpus = cpus.with(&policy.take(&self.free.without(&cpus), count - cpus.len())?);

        self.free = self.free.without(&cpus);
        self.reusable = if runs_to_completion { self.reusable.with(&cpus) } else { self.reusable.without(&cpus) };
        Ok(cpus)
    }

    fn check_whole_cores(&self, count: usize) -> Result<(), Refusal> {
        let threads = self.policy.unit();
        let available = self.free.len() + self.reusable.len();

        if !count.is_multiple_of(threads) {
            Err(Refusal::PartialCore { requested: count, threads })
        } else if self.policy.options.whole_cores_only && count > available {
            Err(Refusal::TooFewCores { requested: count, available, threads })
        } else {
            Ok(())
        }
    }

    /// How many of `cpus` each NUMA node has, if it has any.
    fn by_node(&self, cpus: &CpuSet) -> Vec<(u16, usize)> {
        let counts = self.policy.nodes.iter().map(|(id, own)| (*id, own.within(cpus).len()));
        counts.filter(|(_, count)| *count > 0).collect()
    }
}

fn sum(by_node: &[(u16, usize)], mask: NumaMask) -> usize {
    by_node.iter().filter(|(id, _)| mask.contains(*id)).map(|(_, count)| *count).sum()
}
