//! The flags of the CPU, memory and topology managers.

use xebec_node_core::resource_managers::{CpuOptions, ReservedMemory, Scope, TopologyOptions, TopologyPolicy};

use super::resources::ResourceFlags;
use crate::error::Error;

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ManagerFlags {
    /// Options of the `static` policy, each `name=true`: full-pcpus-only, strict-cpu-reservation,
    /// prefer-align-cpus-by-uncorecache, distribute-cpus-across-numa.
    #[arg(long, value_name = "OPTIONS", value_delimiter = ',')]
    pub(crate) cpu_manager_policy_options: Vec<String>,
    /// With `Static`, a Guaranteed container gets its memory from as few NUMA nodes as possible. It needs
    /// `--reserved-memory`.
    #[arg(long, value_name = "POLICY", default_value = "None", value_parser = ["None", "Static"])]
    pub(crate) memory_manager_policy: String,
    /// Memory of each NUMA node that is not allocatable, such as `0:memory=1Gi;1:memory=100Mi`. The sum must equal that of
    /// `--system-reserved`, `--kube-reserved` and the hard eviction threshold.
    #[arg(long, value_name = "RESERVATIONS", value_delimiter = ';')]
    pub(crate) reserved_memory: Vec<String>,
    /// How strictly exclusive CPUs, memory and devices must come from the same NUMA nodes.
    #[arg(long, value_name = "POLICY", default_value = "none",
        value_parser = ["none", "best-effort", "restricted", "single-numa-node"])]
    pub(crate) topology_manager_policy: String,
    /// Whether the topology manager aligns each container by itself, or all containers of a pod together.
    #[arg(long, value_name = "SCOPE", default_value = "container", value_parser = ["container", "pod"])]
    pub(crate) topology_manager_scope: String,
    /// Options of the topology manager's policy: prefer-closest-numa-nodes=true, max-allowable-numa-nodes=N.
    #[arg(long, value_name = "OPTIONS", value_delimiter = ',')]
    pub(crate) topology_manager_policy_options: Vec<String>,
}

/// The managers that are turned on, with their options.
pub(crate) struct ManagerConfig {
    pub(crate) cpus: Option<CpuOptions>,
    pub(crate) memory: Option<ReservedMemory>,
    pub(crate) topology: Option<(TopologyPolicy, Scope, TopologyOptions)>,
}

impl ManagerConfig {
    /// Checks all that does not depend on the machine.
    pub(crate) fn parse(flags: &ResourceFlags) -> Result<Self, Error> {
        let own = &flags.managers;
        let topology_policy = match own.topology_manager_policy.as_str() {
            "best-effort" => Some(TopologyPolicy::BestEffort),
            "restricted" => Some(TopologyPolicy::Restricted),
            "single-numa-node" => Some(TopologyPolicy::SingleNumaNode),
            _ => None,
        };
        let scope = if own.topology_manager_scope == "pod" { Scope::Pod } else { Scope::Container };

        let cpus = options(
            ["cpu-manager-policy-options", "--cpu-manager-policy=static"],
            flags.cpu_manager_policy == "static",
            &own.cpu_manager_policy_options,
            CpuOptions::parse,
        )?;
        let memory = options(
            ["reserved-memory", "--memory-manager-policy=Static"],
            own.memory_manager_policy == "Static",
            &own.reserved_memory,
            ReservedMemory::parse,
        )?;
        let topology_options = options(
            ["topology-manager-policy-options", "a --topology-manager-policy"],
            topology_policy.is_some(),
            &own.topology_manager_policy_options,
            TopologyOptions::parse,
        )?;

        let topology = topology_policy.zip(topology_options).map(|(policy, options)| (policy, scope, options));
        Ok(Self { cpus, memory, topology })
    }
}

/// The options in `flag`, if their manager `is_on`. Otherwise there must be none.
fn options<T>(
    [flag, needed]: [&'static str; 2],
    is_on: bool,
    values: &[String],
    parse: fn(&[String]) -> Result<T, String>,
) -> Result<Option<T>, Error> {
    if is_on {
        parse(values).map(Some).map_err(|reason| Error::flag(flag, reason))
    } else if values.is_empty() {
        Ok(None)
    } else {
        Err(Error::flag(flag, format!("it needs {needed}")))
    }
}
