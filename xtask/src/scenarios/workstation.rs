//! An administrator's shell beside a cluster: a home directory, a kubeconfig, and her programs.

use std::{
    env,
    fs::{self, File},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};
use xebec_machine::preflight;

use super::testbed::STEP_MAX;
use crate::{
    build::{self, Need},
    conformance::{
        cluster::{Background, IsolatedCluster, KUBECONFIG},
        programs,
    },
    wait,
};

const KEEP_LOGS: &str = "for log in ${KUBECONFIG%/*}/*/*.log; do cp $log $(basename ${log%/*})-${log##*/}; done";

/// Commands run in the network namespace of an [`IsolatedCluster`], which has no way out.
pub struct Workstation {
    /// Her home and working directory. It stays until the next run.
    pub dir: PathBuf,
    started: Instant,
}

impl Workstation {
    /// Runs `work` with `xebec` and kubectl beside a reference cluster of its own, and removes the cluster.
    pub fn run(name: &str, xebec: &Path, work: impl FnOnce(&Self, &IsolatedCluster) -> Result<()>) -> Result<()> {
        ensure!(preflight::is_root(), "the reference cluster needs root");
        build::install_missing(Need::Cluster)?;
        IsolatedCluster::check_no_other()?;
        ensure!(
            !Path::new(KUBECONFIG).exists(),
            "another run's cluster exists; remove it: cargo xtask conformance --down"
        );
        let xebec = xebec.canonicalize().with_context(|| format!("failed to find {}", xebec.display()))?;

        let dir = std::path::absolute(build::cache_dir().join("scenarios").join(name))?;
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir_all(dir.join("bin"))?;

        let workstation = Self { dir, started: Instant::now() };
        workstation.install("xebec", &xebec)?;
        workstation.install("kubectl", &programs::kubectl()?)?;

        let cluster = IsolatedCluster::new(xebec);
        let result = cluster.up().and_then(|()| work(&workstation, &cluster));

        // A cluster that has failed to start may have none.
        workstation.script(KEEP_LOGS).ok();
        result.with_context(|| format!("the logs are in {}", workstation.dir.display())).and(cluster.down())
    }

    /// Puts a program on her path.
    pub fn install(&self, name: &str, program: &Path) -> Result<()> {
        symlink(program, self.dir.join("bin").join(name)).with_context(|| format!("failed to install {name}"))
    }

    pub fn report(&self, fact: &str) {
        println!("{:>4} s  {fact}", self.started.elapsed().as_secs());
    }

    /// Runs commands until one fails, and returns their standard output.
    pub fn script(&self, commands: &str) -> Result<String> {
        let output = self.shell(commands)?.output().context("failed to start a shell")?;
        let stdout = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        ensure!(output.status.success(), "`{commands}` failed: {stdout}\n{}", String::from_utf8_lossy(&output.stderr));
        Ok(stdout)
    }

    pub fn eventually(&self, commands: &str) -> Result<String> {
        wait::until("the commands succeed", STEP_MAX, || self.script(commands))
    }

    /// Starts a server, which must be the last of the commands and begin with `exec`. It logs to `NAME.log`.
    pub fn start(&self, name: &str, commands: &str) -> Result<Background> {
        let log = File::create(self.dir.join(format!("{name}.log")))?;
        Ok(Background(self.shell(commands)?.stdout(log.try_clone()?).stderr(log).spawn()?))
    }

    /// Writes a file below her home.
    pub fn write(&self, file: &str, content: &str) -> Result<()> {
        fs::write(self.dir.join(file), content).with_context(|| format!("failed to write {file}"))
    }

    /// Creates so many objects, whose manifests have `NUMBER` in place of their number from 1.
    pub fn create_many(&self, count: u32, manifest: &str) -> Result<()> {
        let documents = (1..=count).map(|number| format!("---\n{}\n", manifest.replace("NUMBER", &number.to_string())));
        self.write("many.yaml", &documents.collect::<String>())?;
        self.script("kubectl create --validate=false -f many.yaml >/dev/null").map(drop)
    }

    fn shell(&self, commands: &str) -> Result<Command> {
        let inherited = env::var_os("PATH").unwrap_or_default();
        let path = env::join_paths([self.dir.join("bin")].into_iter().chain(env::split_paths(&inherited)))?;

        let mut shell = IsolatedCluster::command(Path::new("sh"));
        // Without the caller's proxies and settings.
        shell.env_clear().env("PATH", path).env("HOME", &self.dir).env("KUBECONFIG", KUBECONFIG);
        shell.args(["-ec", commands]).current_dir(&self.dir).stdin(Stdio::null());
        Ok(shell)
    }
}
