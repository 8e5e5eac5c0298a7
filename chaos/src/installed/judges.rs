//! The flags that choose a judge of a cluster in use, and the start of that judge.

use std::{path::Path, time::Duration};

use anyhow::{Result, ensure};
use clap::{ArgGroup, Args};
use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use xebec_installer_core::setting_classes::Setting;

use super::{
    cluster::Cluster,
    diagnosis::{self, Fault},
    point_in_time, settings,
    testbed::Testbed,
    years,
};
use crate::{names, run::Flags};

const HARM_TIME_DEFAULT: Duration = Duration::from_secs(60);
/// Below this, an election would count as lasting harm.
const HARM_TIME_MIN: Duration = Duration::from_secs(3);
const HARM_TIME_MAX: Duration = Duration::from_secs(3_600);

#[derive(Clone, Debug, Default, Args)]
#[command(group(
    ArgGroup::new("judges")
        .requires("installed")
        .conflicts_with_all(["workload", "rate", "upgrade_to", "until_violated", "conditions", "matrix"])
))]
pub struct JudgeFlags {
    /// With --installed: add nodes with containers, and inject each fault once. If clients are harmed, `xebec status` must name the
    /// culprit first, and its advice must help.
    #[arg(long, group = "judges", conflicts_with = "time")]
    diagnosis: bool,
    /// With --installed: for --time, `xebec status` must find nothing in a cluster with rollouts, crash-looping pods, and a node
    /// that joins and leaves.
    #[arg(long, group = "judges", conflicts_with_all = ["faults", "seed", "harm_time"])]
    healthy: bool,
    /// With --installed: apply a harmful value of each of these settings, comma-separated; `list` lists them. Afterwards clients
    /// must be served [default: every key of config.yaml, and 30 flags by --seed].
    #[arg(long, value_name = "NAMES", num_args = 0..=1, value_delimiter = ',')]
    #[arg(group = "judges", conflicts_with_all = ["faults", "time"])]
    settings: Option<Vec<String>>,
    /// With --installed: add nodes with containers, and step all clocks through so many years, stopping before and after each renewal
    /// and end of a certificate. At each stop the cluster must work.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=100))]
    #[arg(group = "judges", conflicts_with_all = ["faults", "seed", "time", "harm_time"])]
    years: Option<u16>,
    /// With --years: stop only after each renewal and end, which halves the stops.
    #[arg(long, requires = "years")]
    only_after: bool,
    /// With --installed: add nodes with containers, and switch all machines off for so many days. Afterwards the cluster must work.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=3000))]
    #[arg(group = "judges", conflicts_with_all = ["faults", "seed", "time", "harm_time"])]
    days_off: Option<u16>,
    /// With --installed: destroy all masters under writes. `xebec restore --at` must give exactly the objects of so many seeded
    /// moments, 20 if no number is given, and `--at latest` must lack at most the last 10 s.
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "20")]
    #[arg(group = "judges", conflicts_with_all = ["faults", "time", "harm_time"])]
    point_in_time: Option<u16>,
    /// With --diagnosis or --settings: how long a client must fail for that to count as harm, from 3s to 1h [default: 1m].
    #[arg(long, value_name = "DURATION", value_parser = harm_time, requires = "judges")]
    harm_time: Option<Duration>,
}

pub(super) enum Judge {
    Diagnosis(Vec<Fault>),
    Healthy,
    Settings(Vec<Setting>),
    Years(u16),
    DaysOff(u16),
    PointInTime(u16),
}

fn harm_time(text: &str) -> Result<Duration> {
    let time = xebec_duration::parse_or_seconds(text)?;
    ensure!((HARM_TIME_MIN..=HARM_TIME_MAX).contains(&time), "it must be from 3s to 1h");
    Ok(time)
}

impl Judge {
    /// The list that was asked for instead of a run.
    pub(super) fn listing(flags: &Flags) -> Option<String> {
        if flags.judges.settings.as_ref().is_some_and(|names| names == &["list"]) {
            return Some(settings::listing());
        }
        (flags.judges.diagnosis && flags.faults == ["list"]).then(names::listing::<Fault>)
    }

    /// Faults and settings that are named come in that order.
    pub(super) fn of(flags: &Flags, seed: u64) -> Result<Option<Self>> {
        if let Some(names) = &flags.judges.settings {
            return Ok(Some(Self::Settings(settings::chosen(names, seed)?)));
        }
        if let Some(calendar) = flags.judges.years.map(Self::Years).or(flags.judges.days_off.map(Self::DaysOff)) {
            ensure!(xebec_chaos_clock::is_possible(), "hosts cannot have clocks of their own on this kind of machine");
            return Ok(Some(calendar));
        }
        if let Some(moments) = flags.judges.point_in_time {
            return Ok(Some(Self::PointInTime(moments)));
        }
        if !flags.judges.diagnosis {
            return Ok(flags.judges.healthy.then_some(Self::Healthy));
        }

        let mut faults = names::chosen("--installed --diagnosis --faults", &flags.faults)?;
        if flags.faults.is_empty() {
            faults.shuffle(&mut StdRng::seed_from_u64(seed));
        }
        Ok(Some(Self::Diagnosis(faults)))
    }

    pub(super) fn run(self, cluster: &Cluster, flags: &Flags, seed: u64, folder: &Path) -> Result<()> {
        let harm_time = flags.judges.harm_time.unwrap_or(HARM_TIME_DEFAULT);
        let program = flags.program()?;

        match self {
            Self::Diagnosis(faults) => {
                println!("{} faults with --seed {seed} and --harm-time {}s", faults.len(), harm_time.as_secs());
                diagnosis::configure(cluster, harm_time)?;
                Testbed::run(cluster, program, folder, |testbed| diagnosis::run(testbed, &faults, harm_time, seed))
            }
            Self::Settings(chosen) => {
                println!("{} settings with --seed {seed} and --harm-time {}s", chosen.len(), harm_time.as_secs());
                Testbed::run(cluster, program, folder, |testbed| settings::run(testbed, &chosen, harm_time, seed))
            }
            Self::Years(count) => {
                let deadlines = years::Deadlines::new(flags.judges.only_after);
                Testbed::run(cluster, program, folder, |testbed| years::live_through(testbed, count, deadlines, folder))
            }
            Self::DaysOff(days) => {
                Testbed::run(cluster, program, folder, |testbed| years::switch_off_for(testbed, days, folder))
            }
            Self::PointInTime(moments) => point_in_time::run(cluster, moments, seed),
            Self::Healthy => Testbed::run(cluster, program, folder, |testbed| diagnosis::healthy(testbed, flags.time)),
        }
    }
}
