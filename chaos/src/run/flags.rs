//! The command line of a run.

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, ValueEnum, value_parser};
use xebec_chaos_core::history::settings::RunSettings;
use xebec_pki::ClientTls;

use super::schedule::Timing;
use crate::{
    etcd::Etcd,
    faults,
    installed::{JudgeFlags, SlowFlags},
    matrix::MatrixFlags,
    own_command::OwnCommand,
    plane::{self, Choice, PLANE_WORKLOADS, PlaneWorkload},
    workloads::{self, Pace, REQUEST_TIMEOUT, WORKLOADS, Workload},
};

/// The workload that reaches beyond the keys of its run.
const COMPACTION: &str = "compaction";

const MEMBERS_DEFAULT: u8 = 3;
const FAULT_DURATION_DEFAULT: Duration = Duration::from_secs(4);
const FAULT_INTERVAL_DEFAULT: Duration = Duration::from_secs(5);
const DURATION_MAX: Duration = Duration::from_secs(24 * 3_600);
/// The flags that shape a run on a store or a control plane only.
const NOT_WHEN_INSTALLED: [&str; 12] = [
    "members",
    "member_arg",
    "concurrency",
    "fault_duration",
    "fault_interval",
    "request_timeout",
    "outage_max",
    "runs",
    "fault_command",
    "fault_keeps_quorum",
    "workload_command",
    "export",
];

/// Another checker's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Export {
    /// The registers' operations, as porcupine.json
    Porcupine,
    /// The transactions over lists, as elle.edn
    Elle,
}

/// When a simulated disk makes directory entries durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum DiskNames {
    /// When their directory is synced, as POSIX specifies.
    #[default]
    Strict,
    /// With any later fsync, as ext4 and XFS do.
    Journal,
}

/// Flags of `xebec chaos`.
#[derive(Clone, Debug, Default, Args)]
pub struct Flags {
    /// Duration of the run, such as 90s, 10m or 3h.
    #[arg(long, default_value = "5m", value_parser = xebec_duration::parse_or_seconds)]
    pub time: Duration,
    /// Random seed for faults and workloads [default: random, printed].
    #[arg(long)]
    pub seed: Option<u64>,
    /// Faults by name, comma-separated; `none` for none, `list` to list them [default: all that are possible].
    #[arg(long, value_delimiter = ',')]
    pub faults: Vec<String>,
    /// Workloads by name, comma-separated; `none` for none, `list` to list them [default: all but `undo`, with --endpoints all but `compaction`].
    #[arg(long, value_delimiter = ',')]
    pub workload: Vec<String>,
    /// Limit on requests per second, over all workloads [default: none].
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub rate: Option<u32>,
    /// Client URLs of a running store: run clients and checks only, without built-in faults. The run's keys, below `chaos/`, are
    /// deleted at the end; the store is compacted only with `--workload compaction`.
    #[arg(long, value_delimiter = ',', conflicts_with = "etcd")]
    pub endpoints: Vec<String>,
    /// CA bundle for https:// --endpoints (PEM).
    #[arg(long, value_name = "FILE", requires = "endpoints")]
    pub cacert: Option<PathBuf>,
    /// Client certificate for --endpoints (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["cacert", "key"])]
    pub cert: Option<PathBuf>,
    /// The private key of --cert (PEM).
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Test a control plane instead of a store: three masters, and N hollow nodes per worker host.
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "2", conflicts_with_all = ["endpoints", "etcd"])]
    pub hollow: Option<u8>,
    /// Test a control plane with real containers.
    #[arg(long, conflicts_with_all = ["endpoints", "etcd", "hollow"])]
    pub reference: bool,
    /// Test the running cluster of this kubeconfig: clients and checks only, without built-in faults.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["endpoints", "etcd", "hollow", "reference"])]
    pub kubeconfig: Option<PathBuf>,
    /// Path of an etcd binary to test instead of xebec store.
    #[arg(long)]
    pub etcd: Option<PathBuf>,
    /// Path of the xebec binary to test [default: this one].
    #[arg(long)]
    pub binary: Option<PathBuf>,
    /// Path of a second xebec binary, for rolling upgrades and downgrades.
    #[arg(long, value_name = "BINARY")]
    pub upgrade_to: Option<PathBuf>,
    /// When the members' simulated disks make directory entries durable.
    #[arg(long, value_enum, default_value = "strict")]
    pub disk: DiskNames,
    /// Stop at the first violation, for runs that are expected to fail.
    #[arg(long)]
    pub until_violated: bool,
    /// Check the recorded history in a run's folder again, without running anything.
    #[arg(long = "check", alias = "judge", value_name = "FOLDER")]
    pub judge: Option<PathBuf>,
    /// Print a Markdown summary of the runs in these folders, without running anything.
    #[arg(long, value_name = "FOLDER", num_args = 1.., conflicts_with = "judge")]
    pub summary: Vec<PathBuf>,
    /// Directory in which the run's folder is created.
    #[arg(long, default_value = "chaos-runs")]
    pub out: PathBuf,
    /// Number of members of the store, from 3 to 7 [default: 3].
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(3..=7))]
    #[arg(conflicts_with_all = ["endpoints", "hollow", "reference", "kubeconfig"])]
    pub members: Option<u8>,
    /// A flag for every member or master, such as --election-timeout=1000 or --store-arg=election-timeout=1000. Repeatable.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true, conflicts_with_all = ["endpoints", "kubeconfig"])]
    pub member_arg: Vec<String>,
    /// Clients of each workload that has several, and copies of each --workload-command [default: the workload's own, and 1].
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(2..=256))]
    pub concurrency: Option<u32>,
    /// Mean duration of a fault; those that must outlast a timeout add it. If not given, the leader's common faults outlast --outage-max once [default: 4s].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub fault_duration: Option<Duration>,
    /// Mean time between the end of a fault and the start of the next [default: 5s].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub fault_interval: Option<Duration>,
    /// Time after which a client gives a request up; its outcome is then unknown [default: 2s].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub request_timeout: Option<Duration>,
    /// Longest time without a successful write while a healthy, connected majority exists; the scheduler and the
    /// controllers get twice as long [default: 10s; with --check, the run's own].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub outage_max: Option<Duration>,
    /// Number of runs, with consecutive seeds [default: 1].
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..), conflicts_with_all = ["judge", "summary"])]
    pub runs: Option<u32>,
    /// A fault of your own: a shell command that is run with XEBEC_CHAOS_PHASE set to `inject`, and then to `heal`. Also with
    /// --endpoints and --kubeconfig. Repeatable.
    #[arg(long, value_name = "NAME=COMMAND")]
    pub fault_command: Vec<OwnCommand>,
    /// Names of your own faults that leave a healthy, connected majority, so that writes must succeed during them.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub fault_keeps_quorum: Vec<String>,
    /// A workload of your own: a shell command that prints its requests and their outcomes as lines of a history. Repeatable.
    #[arg(long, value_name = "NAME=COMMAND")]
    pub workload_command: Vec<OwnCommand>,
    /// Also write the history in the formats of these checkers, comma-separated.
    #[arg(long, value_enum, value_name = "FORMATS", value_delimiter = ',', conflicts_with = "summary")]
    pub export: Vec<Export>,
    /// Test three installed masters. The workloads are operators' commands, mistaken ones included.
    #[arg(long, conflicts_with_all = ["endpoints", "etcd", "hollow", "reference", "kubeconfig", "judge", "summary"])]
    #[arg(conflicts_with_all = NOT_WHEN_INSTALLED)]
    pub installed: bool,
    /// Test databases on local and CSI volumes, in a cluster with real containers. The faults are restores, failovers, nodes that lose
    /// their data, and objects that are deleted and created again.
    #[arg(long, conflicts_with_all = ["endpoints", "etcd", "hollow", "reference", "kubeconfig", "judge", "summary"])]
    #[arg(conflicts_with_all = NOT_WHEN_INSTALLED)]
    #[arg(conflicts_with_all = ["installed", "workload", "rate", "upgrade_to", "disk"])]
    pub data: bool,
    #[command(flatten)]
    pub slow: SlowFlags,
    #[command(flatten)]
    pub matrix: MatrixFlags,
    #[command(flatten)]
    pub judges: JudgeFlags,
}

impl Flags {
    /// The workloads that were asked for.
    ///
    /// # Errors
    /// A name is unknown.
    pub(super) fn chosen_workloads(&self) -> Result<Vec<&'static Workload>> {
        if self.workload == ["none"] {
            return Ok(Vec::new());
        }
        if self.workload.is_empty() {
            // An external store is compacted only on request.
            let is_theirs = !self.endpoints.is_empty();
            return Ok(WORKLOADS.iter().filter(|workload| !is_theirs || workload.name != COMPACTION).collect());
        }
        let find = |name: &String| {
            workloads::find(name).ok_or_else(|| anyhow::anyhow!("unknown workload {name}; --workload list shows them"))
        };
        self.workload.iter().map(find).collect()
    }

    /// A client of one of --endpoints.
    ///
    /// # Errors
    /// It is no URL, or one of https:// without --cacert, or a certificate file is missing or malformed.
    pub(super) fn client_of(&self, endpoint: &str) -> Result<Etcd> {
        match self.tls() {
            Some(tls) => Etcd::with_tls(endpoint, &tls),
            None if endpoint.starts_with("https://") => bail!("{endpoint} needs --cacert (and often --cert and --key)"),
            None => Etcd::new(endpoint).with_context(|| format!("invalid URL {endpoint}")),
        }
    }

    /// The clients' TLS configuration for --endpoints, if they have one.
    pub(super) fn tls(&self) -> Option<ClientTls> {
        let ca = self.cacert.clone()?;
        Some(ClientTls { ca, cert: self.cert.clone(), key: self.key.clone(), alpn: vec![b"h2".to_vec()] })
    }

    /// The clients' rate limit, if any.
    pub(super) fn pace(&self) -> Option<Arc<Pace>> {
        self.rate.map(|rate| Arc::new(Pace::per_second(rate)))
    }

    /// The control plane to work on; `None`: the run is one on a store.
    pub(super) fn plane(&self) -> Option<Choice> {
        if self.reference {
            return Some(Choice::Reference);
        }
        self.kubeconfig.clone().map(Choice::Kubeconfig).or(self.hollow.map(Choice::Hollow))
    }

    /// The control plane in words.
    pub(super) fn plane_in_words(&self) -> String {
        match self.plane() {
            Some(Choice::Hollow(_)) => "three masters of xebec with hollow nodes".to_owned(),
            Some(Choice::Reference) => "three masters of xebec with containers".to_owned(),
            Some(Choice::Kubeconfig(path)) => format!("the cluster of {}", path.display()),
            None => String::new(),
        }
    }

    /// The workloads on the control plane that were asked for.
    ///
    /// # Errors
    /// A name is unknown.
    pub(super) fn chosen_plane_workloads(&self) -> Result<Vec<&'static PlaneWorkload>> {
        if self.workload == ["none"] {
            return Ok(Vec::new());
        }
        if self.workload.is_empty() {
            let is_theirs = self.kubeconfig.is_some();
            return Ok(if is_theirs { PLANE_WORKLOADS.iter().collect() } else { plane::default_workloads().collect() });
        }
        let find = |name: &String| {
            plane::find(name)
                .ok_or_else(|| anyhow::anyhow!("unknown control plane workload {name}; --workload list shows them"))
        };
        self.workload.iter().map(find).collect()
    }

    /// The xebec program whose processes are started.
    ///
    /// # Errors
    /// This program cannot find itself.
    pub(crate) fn program(&self) -> Result<PathBuf> {
        match &self.binary {
            Some(binary) => std::path::absolute(binary).context("cannot find the program"),
            None => std::env::current_exe().context("cannot find this program"),
        }
    }

    /// The list that was asked for instead of a run.
    pub(super) fn listing(&self) -> Option<String> {
        let lines = |rows: Vec<(&str, &str)>| {
            rows.iter().map(|(name, about)| format!("{name:<23}{about}\n")).collect::<String>()
        };

        if self.faults == ["list"] {
            return Some(lines(faults::built_in().iter().map(|fault| (fault.name.as_str(), fault.about)).collect()));
        }

        let asked = self.workload == ["list"];
        asked.then(|| {
            let stores = lines(WORKLOADS.iter().map(|workload| (workload.name, workload.about)).collect());
            let planes = lines(plane::all_workloads().map(|workload| (workload.name, workload.about)).collect());
            format!("on a store:\n{stores}on a control plane (--hollow, --reference, --kubeconfig):\n{planes}")
        })
    }

    /// The command that repeats the run.
    pub(crate) fn command(&self, seed: u64) -> String {
        let mut command = format!("xebec chaos --time {}s --seed {seed}", self.time.as_secs());
        let mut add = |flag: &str, value: String| {
            if !value.is_empty() {
                command += &format!(" {flag} {value}");
            }
        };

        add("--faults", self.faults.join(","));
        add("--workload", self.workload.join(","));
        add("--rate", self.rate.map_or_else(String::new, |rate| rate.to_string()));
        add("--binary", self.binary.as_ref().map_or_else(String::new, |path| path.display().to_string()));
        add("--upgrade-to", self.upgrade_to.as_ref().map_or_else(String::new, |path| path.display().to_string()));
        add("--disk", if self.disk == DiskNames::Journal { "journal".to_owned() } else { String::new() });

        add("--endpoints", self.endpoints.join(","));
        for (flag, file) in [("--cacert", &self.cacert), ("--cert", &self.cert), ("--key", &self.key)] {
            add(flag, file.as_ref().map_or_else(String::new, |path| path.display().to_string()));
        }
        add("--hollow", self.hollow.map_or_else(String::new, |nodes| nodes.to_string()));
        add("--kubeconfig", self.kubeconfig.as_ref().map_or_else(String::new, |path| path.display().to_string()));
        if self.reference {
            add("--reference", " ".to_owned());
        }
        add("--etcd", self.etcd.as_ref().map_or_else(String::new, |path| path.display().to_string()));
        command + &self.shape_arguments()
    }

    /// Checks what clap cannot.
    pub(super) fn validate(&self) -> Result<()> {
        for name in &self.fault_keeps_quorum {
            let is_defined = self.fault_command.iter().any(|own| own.name == *name);
            ensure!(is_defined, "--fault-keeps-quorum names {name}, but no --fault-command does");
        }
        self.matrix.validate()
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

    /// The flags of members, faults and clients that repeat the run, each after a space.
    fn shape_arguments(&self) -> String {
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

fn duration(text: &str) -> Result<Duration> {
    let duration = xebec_duration::parse_or_seconds(text)?;
    ensure!((Duration::from_millis(1)..=DURATION_MAX).contains(&duration), "it must be between 1ms and 24h");
    Ok(duration)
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

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: Flags,
    }

    fn flags(arguments: &[&str]) -> Flags {
        Line::parse_from([&["x"], arguments].concat()).flags
    }

    #[test]
    fn lengths_of_time_have_units() {
        let seconds = |text| flags(&["--time", text]).time.as_secs();
        assert_eq!([seconds("90"), seconds("90s"), seconds("10m"), seconds("3h")], [90, 90, 600, 10_800]);
    }

    #[test]
    fn a_store_that_stays_is_compacted_only_on_request() {
        let compacts = |arguments: &[&str]| {
            let chosen = flags(arguments).chosen_workloads().unwrap();
            chosen.iter().any(|workload| workload.name == COMPACTION)
        };
        assert!(compacts(&[]));
        assert!(!compacts(&["--endpoints", "http://a:2379"]));
        assert!(compacts(&["--endpoints", "http://a:2379", "--workload", "register,compaction"]));
    }

    #[test]
    fn the_command_repeats_the_run() {
        let command =
            flags(&["--time", "1m", "--faults", "kill", "--workload", "register,append", "--rate", "50"]).command(7);
        assert_eq!(command, "xebec chaos --time 60s --seed 7 --faults kill --workload register,append --rate 50");
    }

    #[test]
    fn the_command_names_the_binary_under_test() {
        let command = flags(&["--time", "1m", "--binary", "old/xebec"]).command(7);
        assert_eq!(command, "xebec chaos --time 60s --seed 7 --binary old/xebec");
    }

    fn checked(arguments: &[&str]) -> Result<Flags> {
        let checked = Line::try_parse_from([&["x"], arguments].concat())?.flags;
        checked.validate()?;
        Ok(checked)
    }

    #[test]
    fn the_arguments_repeat_the_run_in_a_shell() {
        let given =
            ["--members=5", "--member-arg", "--election-timeout=900", "--outage-max=1m", "--fault-command=a=echo 'b'"];
        let expected =
            r" --members 5 --member-arg --election-timeout=900 --outage-max 60000ms --fault-command 'a=echo '\''b'\'''";
        assert_eq!(checked(&given).unwrap().shape_arguments(), expected);
        assert_eq!(checked(&[]).unwrap().shape_arguments(), "");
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
            &["--data", "--workload=register"],
            &["--matrix", "--time=1m"],
            &["--matrix", "--fault-command=a=b"],
            &["--matrix", "--installed", "--jobs=2"],
            &["--victim=leader"],
            &["--victim=leader", "--time=1m"],
            &["--diagnosis"],
            &["--installed", "--harm-time=10s"],
            &["--installed", "--diagnosis", "--time=1m"],
            &["--installed", "--diagnosis", "--healthy"],
            &["--installed", "--healthy", "--faults=node-off"],
            &["--point-in-time"],
            &["--installed", "--point-in-time", "--time=1m"],
        ] {
            assert!(checked(arguments).is_err(), "{arguments:?}");
        }
    }
}
