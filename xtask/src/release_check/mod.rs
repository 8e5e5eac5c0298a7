//! `cargo xtask release-check`: everything that CI leaves out, on the package's binary (`docs/testing/release-check.md`).

mod publication;

use std::{
    env,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::{Value, json};
use xebec_machine::{files::write_atomically, preflight, shell};

use crate::{
    build::{self, Need},
    conformance::oci::digest,
    dist, profile,
};
use publication::Publication;

/// Each step's name and its arguments to xtask; the short ones first. `PREVIOUS`, `THIS` and `OUT` stand for paths.
const STEPS: [(&str, &str); 49] = [
    ("tutorial", "tutorial"),
    ("ingress", "ingress"),
    ("networks", "networks"),
    ("upgrade", "upgrade --previous PREVIOUS"),
    ("upgrade-files", "upgrade-files --previous PREVIOUS"),
    ("kubeadm", "kubeadm"),
    ("lifecycle", "lifecycle"),
    ("fleet", "fleet"),
    ("agent-upgrade", "agent-upgrade"),
    ("addons", "addons"),
    ("ecosystem", "ecosystem"),
    ("undo", "undo"),
    ("changes", "bench changes --changes 50000"),
    ("point-in-time", "chaos --installed --point-in-time 5 --out OUT"),
    ("chaos-undo", "chaos --hollow --workload undo --fault-duration 4s --time 1m --out OUT"),
    ("clients", "clients"),
    ("operator", "operator"),
    ("aws", "aws"),
    ("failpoints", "failpoints --quick"),
    ("parity-api", "parity api"),
    ("parity-node", "parity node"),
    ("parity-loops", "parity loops"),
    ("sim-loops", "sim loops"),
    ("robustness", "robustness --out OUT"),
    ("chaos-store", "chaos --time 10m --out OUT"),
    ("chaos-five", "chaos --members 5 --time 3m --out OUT"),
    ("chaos-upgrade", "chaos --binary PREVIOUS --upgrade-to THIS --faults rolling-upgrade --time 3m --out OUT"),
    ("chaos-cluster", "chaos --reference --time 10m --out OUT"),
    ("chaos-installed", "chaos --installed --time 10m --out OUT"),
    ("chaos-data", "chaos --data --time 5m --out OUT"),
    ("failover", "bench failover --against PREVIOUS --turns 1 --out OUT"),
    ("scale", "bench scale --nodes 100 --no-stock --against PREVIOUS --phases pods,job,takeover,maintenance,failover"),
    ("node", "bench node --pods 20 --services 1000 --peers 500 --seconds 15"),
    ("neighbors", "bench neighbors --large-objects 50 --small-objects 10000 --informers 200 --memory-mib 2048"),
    ("matrix", "matrix --out OUT"),
    ("matrix-installed", "matrix --installed --out OUT"),
    ("slow", "slow --time 1m --out OUT"),
    ("healthy", "chaos --installed --healthy --time 30m --out OUT"),
    ("diagnosis", "chaos --installed --diagnosis --out OUT"),
    ("settings", "chaos --installed --settings --out OUT"),
    ("years", "years --out OUT"),
    ("vm", "vm --suite trixie --only resources,conformance --specs-time 10"),
    ("conformance", "conformance --procs 12 --out OUT"),
    ("pod-security", "conformance --set pod-security --out OUT"),
    ("dra", "conformance --set dra --out OUT"),
    ("local-volumes", "conformance --set local-volumes --focus External.Storage.*store.data --out OUT"),
    ("csi", "conformance --set csi --focus External.Storage.*(store.data|volume-expand) --out OUT"),
    ("network", "conformance --set network --out OUT"),
    ("autoscaling", "conformance --set autoscaling --focus light.*from.1.pod --out OUT"),
];
/// Hashes the checkout as it is, committed or not, without the pages that no step reads. The pipeline would hide a
/// failure of git.
const HASH_SOURCES: &str = "cd \"$0\"; git ls-files --error-unmatch Cargo.toml >/dev/null
    { git ls-files -zco --exclude-standard ':!*.md'; printf 'docs/tutorial.md\\0'; } \
    | sort -z | xargs -0 sha256sum 2>&1 | sha256sum";

#[derive(Args)]
pub struct Flags {
    /// The last release's `xebec`, for the steps that upgrade from it or compare with it
    #[arg(long, value_name = "BINARY")]
    previous: Option<PathBuf>,
    /// Run only these steps; the table still has all
    #[arg(long, value_name = "STEPS", value_delimiter = ',', value_parser = STEPS.map(|(name, _)| name))]
    only: Vec<String>,
    /// Also run the steps that have passed
    #[arg(long)]
    again: bool,
}

/// The attempts at each step, for one binary and one state of the sources.
struct Results {
    dir: PathBuf,
    /// The digest of `--previous`. A step that has passed with another binary has not passed.
    previous: Option<String>,
}

pub fn run(flags: &Flags) -> Result<()> {
    let is_selected = |name: &str| flags.only.is_empty() || flags.only.iter().any(|only| only == name);
    let previous = flags.previous.as_deref().map(Path::canonicalize).transpose().context("--previous")?;
    let needs_previous = STEPS.iter().any(|(name, arguments)| is_selected(name) && arguments.contains("PREVIOUS"));
    ensure!(previous.is_some() || !needs_previous, "name the last release's binary with --previous");
    ensure!(preflight::is_root(), "the steps run real containers, which needs root");

    build::install_missing(Need::Cluster)?;
    let (results, publication) = prepare(previous.as_deref())?;
    eprintln!("logs and results: {}", results.dir.display());

    let xtask = env::current_exe()?;
    for (name, arguments) in STEPS {
        if !is_selected(name) || (results.has_passed(name) && !flags.again) {
            continue;
        }

        let arguments = arguments.split(' ').map(|word| match word {
            "PREVIOUS" => previous.clone().unwrap_or_default(),
            "THIS" => results.dir.join("xebec"),
            "OUT" => results.dir.join(name),
            word => word.into(),
        });
        results.attempt(name, Command::new(&xtask).args(arguments).env("XEBEC_BINARY", results.dir.join("xebec")))?;
    }

    print!("{}", results.table());
    let failed: Vec<_> =
        STEPS.iter().map(|(name, _)| *name).filter(|name| is_selected(name) && !results.has_passed(name)).collect();
    ensure!(failed.is_empty(), "failed: {}; the logs are in {}", failed.join(", "), results.dir.display());

    if STEPS.iter().all(|(name, _)| results.has_passed(name)) {
        match publication {
            Some(publication) => {
                publication.write_tag_message(&results.dir)?;
                println!("publish `packages` with `tag-message`, both in {}", results.dir.display());
            }
            None => println!("there is nothing to publish: that needs a new package of a checkout without changes"),
        }
    }
    Ok(())
}

fn prepare(previous: Option<&Path>) -> Result<(Results, Option<Publication>)> {
    if let Some(binary) = env::var_os("XEBEC_BINARY") {
        eprintln!("checking $XEBEC_BINARY instead of a new package");
        return Ok((Results::open(Path::new(&binary), previous)?, None));
    }

    profile::require_fresh()?;
    let results = Results::open(&dist::packaged_binary()?, previous)?;
    let publication = Publication::keep(&build::root(), &dist::packages_dir(), &results.dir)?;
    Ok((results, publication))
}

impl Results {
    /// Keeps a copy of the binary, which a build during the run cannot replace.
    fn open(binary: &Path, previous: Option<&Path>) -> Result<Self> {
        let sources = shell::run("sh", &["-ec", HASH_SOURCES, &build::root().to_string_lossy()])?;
        let name = format!("{:.12}-{sources:.12}", digest(binary)?.trim_start_matches("sha256:"));
        let dir = std::path::absolute(build::cache_dir().join("release-check").join(name))?;

        fs::create_dir_all(&dir)?;
        write_atomically(&dir.join("xebec"), fs::read(binary)?, 0o755)?;
        Ok(Self { dir, previous: previous.map(digest).transpose()? })
    }

    /// A record that cannot be read counts as none, so the step runs again.
    fn attempts(&self, step: &str) -> Vec<Value> {
        serde_json::from_slice(&fs::read(self.dir.join(format!("{step}.json"))).unwrap_or_default()).unwrap_or_default()
    }

    fn has_passed(&self, step: &str) -> bool {
        self.result(step) == "passed"
    }

    fn result(&self, step: &str) -> &'static str {
        let needs_previous = STEPS.iter().any(|(name, arguments)| *name == step && arguments.contains("PREVIOUS"));
        match self.attempts(step).last() {
            None => "not run",
            Some(last) if needs_previous && last["previous"].as_str() != self.previous.as_deref() => "outdated",
            Some(last) if last["result"] == "passed" => "passed",
            Some(_) => "FAILED",
        }
    }

    fn attempt(&self, step: &str, command: &mut Command) -> Result<()> {
        Publication::remove_tag_message(&self.dir)?;

        let mut attempts = self.attempts(step);
        let log_name = format!("{step}-{}.log", attempts.len() + 1);
        let log = File::create(self.dir.join(&log_name))?;

        eprintln!("{step}: running, see {log_name}");
        let started = Instant::now();
        let status = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).status()?;
        let result = if status.success() { "passed" } else { "FAILED" };
        eprintln!("{step}: {result}");

        let minutes = started.elapsed().as_secs().div_ceil(60);
        attempts.push(json!({"result": result, "minutes": minutes, "log": log_name, "previous": self.previous}));
        Ok(write_atomically(&self.dir.join(format!("{step}.json")), serde_json::to_vec(&attempts)?, 0o644)?)
    }

    fn table(&self) -> String {
        let row = |[step, result, attempts, minutes, log]: [&str; 5]| {
            format!("{step:<18}{result:<10}{attempts:<11}{minutes:<10}{log}\n")
        };

        let mut table = row(["STEP", "RESULT", "ATTEMPTS", "MINUTES", "LOG"]);
        for (step, _) in STEPS {
            let attempts = self.attempts(step);
            table += &match attempts.last() {
                Some(last) => {
                    let log = last["log"].as_str().unwrap_or_default();
                    row([step, self.result(step), &attempts.len().to_string(), &last["minutes"].to_string(), log])
                }
                None => row([step, "not run", "0", "-", "-"]),
            };
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_attempt_counts_and_the_table_shows_that_there_were_two() {
        let dir = tempfile::tempdir().unwrap();
        let results = Results { dir: dir.path().to_owned(), previous: None };
        results.attempt("ingress", &mut Command::new("false")).unwrap();
        assert!(!results.has_passed("ingress"));

        results.attempt("ingress", &mut Command::new("true")).unwrap();
        assert!(results.has_passed("ingress") && !results.has_passed("tutorial"));

        let table = results.table().split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(table.contains("tutorial not run 0 - - ingress passed 2"), "{table}");
    }

    #[test]
    fn another_previous_release_outdates_only_the_steps_that_use_it() {
        let dir = tempfile::tempdir().unwrap();
        let beside = |previous: &str| Results { dir: dir.path().to_owned(), previous: Some(previous.to_owned()) };
        for step in ["ingress", "upgrade"] {
            beside("wrong").attempt(step, &mut Command::new("true")).unwrap();
        }

        assert!(beside("wrong").has_passed("upgrade"));
        assert_eq!(["ingress", "upgrade"].map(|step| beside("right").result(step)), ["passed", "outdated"]);
    }

    #[test]
    fn a_further_attempt_withdraws_the_tags_message() {
        let dir = tempfile::tempdir().unwrap();
        let message = dir.path().join("tag-message");
        fs::write(&message, "checked").unwrap();

        let results = Results { dir: dir.path().to_owned(), previous: None };
        results.attempt("ingress", &mut Command::new("false")).unwrap();
        assert!(!message.exists());
    }
}
