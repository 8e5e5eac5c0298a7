//! One machine: a network namespace, a simulated disk with its configuration and data, and a clock.

use std::{
    fs::{self, File},
    io::Write as _,
    net::{Ipv4Addr, UdpSocket},
    os::unix::{fs::symlink, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail};
use nix::{
    sched::{CloneFlags, setns},
    sys::signal::Signal,
};
use serde_json::{Value, json};
use xebec_api::Release;
use xebec_chaos_clock::Clock;
use xebec_chaos_disk::{Conditions, Disk, Names};
use xebec_cluster::INITIAL_VERSION_VARIABLE;
use xebec_machine::{
    files,
    process::{self, Launch, Slot},
    shell,
};
use xebec_pki::ClientTls;

use crate::{cpu_quota::CpuGroup, etcd::Etcd};

pub const VIRTUAL_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
pub const BRIDGE: &str = "br0";
/// Followed by the run's process ID and the host's name.
const NAMESPACE_PREFIX: &str = "xebec-installed-";
/// The number of the host of a hollow node, after the masters'.
const NODE: u8 = 11;
/// Its address lies beyond those of the nodes, which begin at 21.
const CLONE: u8 = 30;
const KILL_MAX: Duration = Duration::from_secs(60);

pub struct Host {
    pub name: String,
    pub address: Ipv4Addr,
    pub disk: Disk,
    pub clock: Clock,
    /// Whether the operator has left it out of the cluster, by a restore of either. Clients are not sent to it.
    is_left_out: AtomicBool,
    is_connected: AtomicBool,
    commands: AtomicU32,
    pub namespace: String,
    /// The Kubernetes version of a cluster that begins here, if it is not the newest.
    pub initial_version: Option<Release>,
    /// If its CPU time can be limited: the cgroup of its commands, and of the master that they start.
    cpu_group: OnceLock<CpuGroup>,
    /// The run's folder, which outlasts it, and its directory for everything else.
    folder: PathBuf,
    scratch: PathBuf,
}

/// A command in progress. It is killed when this is dropped, and its output is added to the run's `commands.log`.
pub struct Running {
    child: Child,
    title: String,
    output: PathBuf,
    log: PathBuf,
}

pub fn ip(command: &str) -> Result<String> {
    shell::run("ip", &command.split(' ').collect::<Vec<_>>())
}

/// Removes the hosts of runs that were killed.
pub fn sweep() -> Result<()> {
    for namespace in ip("netns list")?.split_whitespace() {
        let owner = namespace.strip_prefix(NAMESPACE_PREFIX).and_then(|rest| rest.split_once('-'));
        if owner.is_some_and(|(pid, _)| !Path::new("/proc").join(pid).exists()) {
            remove_namespace(namespace)?;
            CpuGroup::sweep(namespace);
        }
    }
    Ok(xebec_chaos_disk::sweep().map(drop)?)
}

fn kill_all(namespace: &str) -> Result<()> {
    process::wait_for(KILL_MAX, "a host's processes to end", || {
        let pids = ip(&format!("netns pids {namespace}"))?;
        for pid in pids.split_whitespace() {
            process::send(pid.parse()?, Signal::SIGKILL)?;
        }
        Ok(pids.trim().is_empty().then_some(()))
    })
}

fn remove_namespace(namespace: &str) -> Result<()> {
    kill_all(namespace)?;
    ip(&format!("netns delete {namespace}")).map(drop)
}

impl Host {
    pub fn create(name: String, number: u8, folder: &Path, scratch: &Path, names: Names) -> Result<Self> {
        let host = Self {
            address: Ipv4Addr::new(10, 77, 0, 10 + number),
            disk: Disk::mount(&scratch.join(&name), &scratch.join(format!("{name}.disk")), names)?,
            clock: Clock::at(scratch.join(format!("{name}.clock"))),
            is_left_out: false.into(),
            is_connected: true.into(),
            commands: 0.into(),
            cpu_group: OnceLock::new(),
            namespace: format!("{NAMESPACE_PREFIX}{}-{name}", std::process::id()),
            initial_version: None,
            folder: folder.to_owned(),
            scratch: scratch.to_owned(),
            name,
        };
        host.clock.make()?;

        let Self { name, address, namespace, .. } = &host;
        ip(&format!("netns add {namespace}"))?;
        ip(&format!("link add {name} up master {BRIDGE} type veth peer name eth0 netns {namespace}"))?;
        for command in ["link set lo up", &format!("address add {address}/24 dev eth0"), "link set eth0 up"] {
            ip(&format!("-n {namespace} {command}"))?;
        }
        Ok(host)
    }

    pub fn config_dir(&self) -> PathBuf {
        self.disk.mountpoint().join("etc")
    }

    pub fn data_dir(&self) -> PathBuf {
        self.disk.mountpoint().join("lib")
    }

    fn program(&self) -> PathBuf {
        self.scratch.join(format!("{}.xebec", self.name))
    }

    pub fn log(&self) -> PathBuf {
        self.folder.join(format!("{}.log", self.name))
    }

    /// A client of its store member. It needs a tokio runtime.
    pub fn store_client(&self) -> Result<Etcd> {
        let certificates = self.config_dir().join("pki");
        let tls = ClientTls {
            ca: certificates.join("etcd/ca.crt"),
            cert: Some(certificates.join("apiserver-etcd-client.crt")),
            key: Some(certificates.join("apiserver-etcd-client.key")),
            alpn: vec![b"h2".to_vec()],
        };
        Etcd::with_tls(&format!("https://{}:2379", self.address), &tls)
    }

    /// Replaces the program as a package does, without restarting anything.
    pub fn install_package(&self, binary: &Path) -> Result<()> {
        let staged = self.program().with_added_extension("new");
        // Renaming a link over another one to the same file leaves both.
        if staged.exists() {
            fs::remove_file(&staged)?;
        }
        fs::hard_link(binary.canonicalize()?, &staged).or_else(|_| fs::copy(binary, &staged).map(drop))?;
        Ok(fs::rename(staged, self.program())?)
    }

    /// Writes the run's config.yaml with a change.
    pub fn write_config(&self, change: impl FnOnce(&mut Value)) -> Result<()> {
        let mut config = json!({"dataDir": self.data_dir(), "cluster": {"virtualIP": VIRTUAL_IP}, "backup": {"directory": self.scratch.join("backups")}});
        change(&mut config);

        fs::create_dir_all(self.config_dir())?;
        files::write_atomically(&self.config_dir().join("config.yaml"), config.to_string(), 0o600)?;
        Ok(File::open(self.disk.mountpoint())?.sync_all()?)
    }

    /// Puts back what `reset` removes. Without config.yaml, a command would use the real machine's directories.
    pub fn prepare(&self) -> Result<()> {
        if !["config.yaml", "config.last-good.yaml"].iter().any(|name| self.config_dir().join(name).exists()) {
            self.write_config(|_| {})?;
        }
        if self.service().log().symlink_metadata().is_err() {
            fs::create_dir_all(self.data_dir())?;
            symlink(self.log(), self.service().log())?;
            File::open(self.disk.mountpoint())?.sync_all()?;
        }
        Ok(())
    }

    fn environment(&self) -> Vec<(String, String)> {
        let mut environment = vec![("XEBEC_NO_SYSTEMD".to_owned(), "1".to_owned())];
        if let Some(release) = self.initial_version {
            environment.push((INITIAL_VERSION_VARIABLE.to_owned(), release.to_string()));
        }
        if xebec_chaos_clock::is_possible() {
            environment.extend(self.clock.environment(&self.scratch.join("clock.so")));
        }
        environment
    }

    /// Begins `xebec WORDS`.
    pub fn spawn(&self, words: &[String]) -> Result<Running> {
        self.prepare()?;
        let output = self.scratch.join(format!("{}.{}.out", self.name, self.commands.fetch_add(1, Ordering::Relaxed)));
        let file = File::create(&output)?;

        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.namespace)).arg(self.program());
        command.args(words).arg("--config-dir").arg(self.config_dir()).envs(self.environment());
        let child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).process_group(0).spawn()?;

        let title = format!("{:.3} {}# xebec {}", jiff::Timestamp::now(), self.name, words.join(" "));
        let running = Running { child, title, output, log: self.folder.join("commands.log") };
        if let Some(group) = self.cpu_group.get() {
            group.add(running.child.id().try_into()?)?;
        }
        Ok(running)
    }

    /// Makes its CPU time limitable; call it before any command.
    pub fn create_cpu_group(&self) -> Result<()> {
        self.cpu_group.set(CpuGroup::create(&self.namespace)?).ok().context("the host has a CPU cgroup already")
    }

    pub fn cpu_group(&self) -> Result<&CpuGroup> {
        self.cpu_group.get().context("the host has no CPU cgroup")
    }

    /// A further host with a hollow node, which has this master's program and its administrator's credentials.
    pub fn start_hollow_node(&self) -> Result<Self> {
        let node = Self::create("n1".to_owned(), NODE, &self.folder, &self.scratch, Names::Journal)?;
        let argv = vec![
            self.program().display().to_string(),
            "node".to_owned(),
            "--hollow=1".to_owned(),
            format!("--node-name={}", node.name),
            format!("--node-ip={}", node.address),
            format!("--data-dir={}", node.data_dir().display()),
            format!("--kubeconfig={}", self.config_dir().join("admin.kubeconfig").display()),
        ];

        // The log is kept with the masters'.
        let slot = Slot::new(&self.scratch, &node.name);
        symlink(node.log(), slot.log())?;
        slot.start(&Launch { argv, network_namespace: Some(node.namespace.clone()), env: Vec::new() })?;
        Ok(node)
    }

    /// A further host with only this master's program. There can be one at a time.
    pub fn spare_machine(&self) -> Result<Self> {
        let name = format!("spare{:04x}", rand::random::<u16>());
        let spare = Self::create(name, CLONE, &self.folder, &self.scratch, Names::Journal)?;
        spare.install_package(&self.program())?;
        spare.prepare()?;
        Ok(spare)
    }

    /// Removes a spare machine with its program and its log, at once: the next one has its address.
    pub fn discard(self) -> Result<()> {
        self.kill()?;
        ip(&format!("link delete {}", self.name))?;
        ip(&format!("neighbor flush to {}", self.address))?;
        fs::remove_file(self.program())?;
        Ok(fs::remove_file(self.log())?)
    }

    /// A further host with a copy of this stopped master's files.
    pub fn clone_machine(&self) -> Result<Self> {
        let clone = self.spare_machine()?;

        let copy = |from: PathBuf, to: PathBuf| {
            shell::run("cp", &["-rT", "--sparse=always", &from.to_string_lossy(), &to.to_string_lossy()])
        };
        copy(self.config_dir(), clone.config_dir())?;
        copy(self.data_dir().join("master"), clone.data_dir().join("master"))?;

        // The hosts share one file tree, in which these files name the original's data.
        clone.write_config(|_| {})?;
        fs::remove_file(clone.config_dir().join("config.last-good.yaml"))?;
        Ok(clone)
    }

    pub fn check_no_panic(&self) -> Result<()> {
        let log = fs::read(self.log())?;
        match String::from_utf8_lossy(&log).lines().find(|line| line.contains("panicked")) {
            Some(line) => bail!("{}: {line}", self.name),
            None => Ok(()),
        }
    }

    /// The master, as the installer runs it without systemd.
    pub fn service(&self) -> Slot {
        Slot::new(&self.data_dir(), "master")
    }

    /// Starts the master unless it runs.
    pub fn start(&self) -> Result<()> {
        self.prepare()?;
        let argv =
            [&self.program().to_string_lossy(), "run", "master", "--config-dir", &self.config_dir().to_string_lossy()]
                .map(String::from);
        let launch =
            Launch { argv: argv.into(), network_namespace: Some(self.namespace.clone()), env: self.environment() };
        self.service().start(&launch).map(drop)
    }

    /// Kills the master and any command.
    pub fn kill(&self) -> Result<()> {
        kill_all(&self.namespace)
    }

    pub fn set_connected(&self, is_connected: bool) -> Result<()> {
        self.is_connected.store(is_connected, Ordering::Relaxed);
        let master = if is_connected { format!("master {BRIDGE}") } else { "nomaster".to_owned() };
        ip(&format!("link set {} {master}", self.name)).map(drop)
    }

    pub fn set_left_out(&self, is_left_out: bool) {
        self.is_left_out.store(is_left_out, Ordering::Relaxed);
    }

    pub fn is_left_out(&self) -> bool {
        self.is_left_out.load(Ordering::Relaxed)
    }

    /// Whether it has the address, where clients can reach it.
    pub fn holds_virtual_ip(&self) -> Result<bool> {
        let look = || {
            setns(File::open(Path::new("/run/netns").join(&self.namespace))?, CloneFlags::CLONE_NEWNET)?;
            Ok(UdpSocket::bind((VIRTUAL_IP, 0)).is_ok() && self.is_connected.load(Ordering::Relaxed))
        };
        thread::scope(|scope| scope.spawn(look).join()).map_err(|_| anyhow!("failed to look at {}", self.name))?
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.disk.set(Conditions::default());
        if let Err(error) = remove_namespace(&self.namespace) {
            tracing::warn!(host = self.name, error = format!("{error:#}"), "failed to remove a host");
        }
    }
}

impl Running {
    /// Whether it succeeded, once it has ended.
    pub fn outcome(&mut self) -> Result<Option<bool>> {
        Ok(self.child.try_wait()?.map(|status| status.success()))
    }

    pub fn output(&self) -> Result<String> {
        fs::read_to_string(&self.output).context("failed to read a command's output")
    }

    /// Does not wait: a process in a write to a hung disk ends only when the disk returns.
    pub fn interrupt(&mut self) -> Result<()> {
        if self.outcome()?.is_none() {
            process::send(-i32::try_from(self.child.id())?, Signal::SIGKILL)?;
        }
        Ok(())
    }

    fn end(&mut self) -> Result<()> {
        self.interrupt()?;
        let status = self.child.wait()?;

        // Join tokens begin with their secret.
        let text = format!("{}\n{}({status})\n\n", self.title, self.output()?);
        let words = text.split_inclusive([' ', '\n']).map(|word| word.find('@').map_or(word, |at| &word[at..]));
        Ok(File::options()
            .create(true)
            .append(true)
            .open(&self.log)?
            .write_all(words.collect::<String>().as_bytes())?)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            tracing::warn!(error = format!("{error:#}"), "failed to end a command");
        }
    }
}
