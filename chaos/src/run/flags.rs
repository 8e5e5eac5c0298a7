//! The command line of a run.

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use xebec_pki::ClientTls;

use crate::{
    etcd::Etcd,
    faults,
    plane::{self, Choice, PLANE_WORKLOADS, PlaneWorkload},
    workloads::{self, Pace, WORKLOADS, Workload},
};

/// The workload that reaches beyond the keys of its run.
const COMPACTION: &str = "compaction";

/// When a simulated disk makes directory entries durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum DiskNames {
    /// When their directory is synced, as POSIX specifies.
    #[default]
    Strict,
    /// With any later fsync, as ext4 and XFS do.
    Journal,
}

/// Flags of `xebec chaos`.
#[derive(Clone, Debug, Args)]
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
    /// Workloads by name, comma-separated; `none` for none, `list` to list them [default: all, with --endpoints all but `compaction`].
    #[arg(long, value_delimiter = ',')]
    pub workload: Vec<String>,
    /// Limit on requests per second, over all workloads [default: none].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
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
            return Ok(if is_theirs { PLANE_WORKLOADS.iter().collect() } else { plane::all_workloads().collect() });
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
        command
    }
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
}
