//! The flags that shape a run beyond the released [`Flags`](super::Flags).

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum, value_parser};
use xebec_chaos_core::history::settings::RunSettings;

use super::schedule::Timing;
use crate::{own_command::OwnCommand, workloads::REQUEST_TIMEOUT};

const MEMBERS_DEFAULT: u8 = 3;
const FAULT_DURATION_DEFAULT: Duration = Duration::from_secs(4);
const FAULT_INTERVAL_DEFAULT: Duration = Duration::from_secs(5);
const DURATION_MAX: Duration = Duration::from_secs(24 * 3_600);

/// Another checker's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Export {
    /// The registers' operations, as porcupine.json
    Porcupine,
    /// The transactions over lists, as elle.edn
    Elle,
}

#[derive(Clone, Debug, Default, Args)]
pub(super) struct RunOptions {
    /// Number of members of the store, from 3 to 7 [default: 3].
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(3..=7))]
    #[arg(conflicts_with_all = ["endpoints", "hollow", "reference", "kubeconfig"])]
    members: Option<u8>,
    /// A flag for every member or master, such as --election-timeout=1000 or --store-arg=election-timeout=1000. Repeatable.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true, conflicts_with_all = ["endpoints", "kubeconfig"])]
    pub(super) member_arg: Vec<String>,
    /// Clients of each workload that has several, and copies of each --workload-command [default: the workload's own, and 1].
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(2..=256))]
    pub(super) concurrency: Option<u32>,
    /// Mean duration of a fault; those that must outlast a timeout add it [default: 4s].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    fault_duration: Option<Duration>,
    /// Mean time between the end of a fault and the start of the next [default: 5s].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    fault_interval: Option<Duration>,
    /// Time after which a client gives a request up; its outcome is then unknown [default: 2s].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    request_timeout: Option<Duration>,
    /// Longest time without a successful write while a healthy, connected majority exists; the scheduler and the
    /// controllers get twice as long [default: 10s; with --check, the run's own].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(super) outage_max: Option<Duration>,
    /// Number of runs, with consecutive seeds [default: 1].
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..), conflicts_with_all = ["judge", "summary"])]
    pub(super) runs: Option<u32>,
    /// A fault of your own: a shell command that is run with XEBEC_CHAOS_PHASE set to `inject`, and then to `heal`. Also with
    /// --endpoints and --kubeconfig. Repeatable.
    #[arg(long, value_name = "NAME=COMMAND")]
    pub(super) fault_command: Vec<OwnCommand>,
    /// Names of your own faults that leave a healthy, connected majority, so that writes must succeed during them.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    fault_keeps_quorum: Vec<String>,
    /// A workload of your own: a shell command that prints its requests and their outcomes as lines of a history. Repeatable.
    #[arg(long, value_name = "NAME=COMMAND")]
    pub(super) workload_command: Vec<OwnCommand>,
    /// Also write the history in the formats of these checkers, comma-separated.
    #[arg(long, value_enum, value_name = "FORMATS", value_delimiter = ',', conflicts_with = "summary")]
    pub(super) export: Vec<Export>,
}

fn duration(text: &str) -> Result<Duration> {
    let duration = xebec_duration::parse_or_seconds(text)?;
    ensure!((Duration::from_millis(1)..=DURATION_MAX).contains(&duration), "it must be between 1ms and 24h");
    Ok(duration)
}

impl RunOptions {
    /// Checks what clap cannot.
    pub(super) fn validate(&self) -> Result<()> {
        for name in &self.fault_keeps_quorum {
            let is_defined = self.fault_command.iter().any(|own| own.name == *name);
            ensure!(is_defined, "--fault-keeps-quorum names {name}, but no --fault-command does");
        }
        Ok(())
    }

    pub(super) fn members(&self) -> u8 {
        self.members.unwrap_or(MEMBERS_DEFAULT)
    }

    pub(super) fn request_timeout(&self) -> Duration {
        self.request_timeout.unwrap_or(REQUEST_TIMEOUT)
    }

    pub(super) fn outage_max(&self) -> Duration {
        self.outage_max.unwrap_or(Duration::from_nanos(RunSettings::OUTAGE_MAX_DEFAULT))
    }

    /// The number of clients of a workload that has `usual` by default. A single one has a job that cannot be shared.
    pub(super) fn clients(&self, usual: u32) -> u32 {
        if usual == 1 { usual } else { self.concurrency.unwrap_or(usual) }
    }

    /// `outage_max` is the longest bound of the run's liveness checks.
    pub(super) fn timing(&self, outage_max: Duration) -> Timing {
        Timing {
            duration: self.fault_duration.unwrap_or(FAULT_DURATION_DEFAULT),
            interval: self.fault_interval.unwrap_or(FAULT_INTERVAL_DEFAULT),
            outage_max,
        }
    }

    pub(super) fn faults_without_quorum(&self) -> Vec<String> {
        let names = self.fault_command.iter().map(|own| own.name.clone());
        names.filter(|name| !self.fault_keeps_quorum.contains(name)).collect()
    }

    /// The flags that repeat one run, each after a space.
    pub(super) fn arguments(&self) -> String {
        let mut flags: Vec<(&str, String)> = Vec::new();
        flags.extend(self.members.map(|members| ("members", members.to_string())));
        flags.extend(self.member_arg.iter().map(|flag| ("member-arg", flag.clone())));
        flags.extend(self.concurrency.map(|clients| ("concurrency", clients.to_string())));

        for (flag, value) in [
            ("fault-duration", self.fault_duration),
            ("fault-interval", self.fault_interval),
            ("request-timeout", self.request_timeout),
            ("outage-max", self.outage_max),
        ] {
            flags.extend(value.map(|value| (flag, format!("{}ms", value.as_millis()))));
        }

        for (flag, commands) in [("fault-command", &self.fault_command), ("workload-command", &self.workload_command)] {
            flags.extend(commands.iter().map(|own| (flag, format!("{}={}", own.name, own.command))));
        }
        flags.extend(self.fault_keeps_quorum.iter().map(|name| ("fault-keeps-quorum", name.clone())));

        flags.iter().map(|(flag, value)| format!(" --{flag} {}", quoted(value))).collect()
    }
}

/// As one word of a shell.
fn quoted(word: &str) -> String {
    if word.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_=./,:".contains(letter)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::run::CommandLine;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        line: CommandLine,
    }

    fn options(arguments: &[&str]) -> Result<RunOptions> {
        let options = Line::try_parse_from([&["x"], arguments].concat())?.line.options;
        options.validate()?;
        Ok(options)
    }

    #[test]
    fn the_arguments_repeat_the_run_in_a_shell() {
        let given =
            ["--members=5", "--member-arg", "--election-timeout=900", "--outage-max=1m", "--fault-command=a=echo 'b'"];
        let expected =
            r" --members 5 --member-arg --election-timeout=900 --outage-max 60000ms --fault-command 'a=echo '\''b'\'''";
        assert_eq!(options(&given).unwrap().arguments(), expected);
        assert_eq!(options(&[]).unwrap().arguments(), "");
    }

    #[test]
    fn an_option_that_cannot_take_effect_is_rejected() {
        for arguments in [
            &["--members=2"][..],
            &["--members=5", "--hollow"],
            &["--member-arg=-x", "--endpoints=http://a"],
            &["--request-timeout=0s"],
            &["--fault-keeps-quorum=reboot"],
            &["--installed", "--runs=2"],
        ] {
            assert!(options(arguments).is_err(), "{arguments:?}");
        }
    }
}
