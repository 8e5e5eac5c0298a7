//! The flags of a run on slow hardware.

use clap::Args;

use crate::slowdown::Slowdown;

#[derive(Clone, Debug, Default, Args)]
pub struct SlowFlags {
    /// With --installed: instead of operators' commands, require that the masters start and serve for --time on slow
    /// hardware. Conditions are comma-separated: syncs=500ms, round-trip=300ms, cpu=5% (of a core, for each master).
    #[arg(long = "slow", value_name = "CONDITIONS", value_delimiter = ',', requires = "installed")]
    #[arg(conflicts_with_all = ["faults", "workload", "rate", "seed", "upgrade_to", "until_violated"])]
    pub(crate) conditions: Vec<Slowdown>,
    /// Begin the conditions of --slow after the masters have started, and end them before the run does.
    #[arg(long, requires = "conditions")]
    pub(super) mid_run: bool,
    /// With --slow: four clients that wait for each answer, and none may fail; otherwise eight write once a second.
    #[arg(long, requires = "conditions")]
    pub(super) waiting_clients: bool,
}
