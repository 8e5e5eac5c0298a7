//! A cluster of local member processes, started with etcd's flags.

use std::{
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tonic::{
    Response, Status,
    transport::{Channel, Endpoint},
};
use xebec_chaos_disk::{Conditions, Disk, Names};
use xebec_machine::free_ports;
use xebec_proto::etcdserverpb::{
    PutRequest, RangeRequest, StatusRequest, StatusResponse, kv_client::KvClient, maintenance_client::MaintenanceClient,
};

use crate::line::Line;

/// Members of a cluster.
pub const MEMBERS: usize = 3;
/// Timeout for a cluster or member to start.
const START_LIMIT: Duration = Duration::from_secs(60);
/// Timeout for restarting a member with a large data set.
const RESTART_LIMIT: Duration = Duration::from_secs(600);
/// Timeout for a graceful stop.
const STOP_LIMIT: Duration = Duration::from_secs(20);
/// Timeout for one probe. A starting member may accept a connection and never respond.
const LOOK_LIMIT: Duration = Duration::from_secs(10);
/// The poll interval.
const LOOK_PAUSE: Duration = Duration::from_millis(20);

/// A cluster's configuration.
#[derive(Clone, Debug)]
pub struct Shape {
    /// Members.
    pub members: usize,
    /// Extra flags for every member.
    pub flags: Vec<String>,
    /// Whether each member gets its own disk, which can be stalled. Requires root.
    pub own_disks: bool,
}

impl Default for Shape {
    fn default() -> Self {
        Self { members: MEMBERS, flags: Vec::new(), own_disks: false }
    }
}

/// A running cluster. Dropping it stops its processes and removes its data.
pub struct Members {
    binary: PathBuf,
    shape: Shape,
    /// Empty without [`Shape::own_disks`]. They are unmounted before their folder is removed.
    disks: Vec<Disk>,
    dir: TempDir,
    client_ports: Vec<u16>,
    peer_ports: Vec<u16>,
    children: Vec<Option<Child>>,
}

impl Members {
    /// Starts three members with empty data below `dir` and waits until each has written.
    ///
    /// # Errors
    /// The binary does not start, or no leader is found in time.
    pub async fn start(binary: &Path, dir: &Path) -> Result<Self> {
        Self::start_shaped(binary, dir, Shape::default()).await
    }

    /// Starts the members of a cluster of that shape with empty data below `dir`, as [`Members::start`] does.
    ///
    /// # Errors
    /// As there.
    pub async fn start_shaped(binary: &Path, dir: &Path, shape: Shape) -> Result<Self> {
        let count = shape.members;
        let ports = free_ports(count * 2);
        let mut members = Self {
            binary: binary.to_path_buf(),
            shape,
            disks: Vec::new(),
            dir: TempDir::with_prefix_in("store-bench-", dir)?,
            client_ports: ports[..count].to_vec(),
            peer_ports: ports[count..].to_vec(),
            children: (0..count).map(|_| None).collect(),
        };

        if members.shape.own_disks {
            for number in 0..count {
                let contents = members.dir.path().join(format!("disk{number}"));
                let disk = Disk::mount(&members.data_dir(number), &contents, Names::Journal);
                members.disks.push(disk.context("failed to create a member's disk")?);
            }
        }

        for number in 0..count {
            members.start_one(number)?;
        }
        for number in 0..count {
            members.wait_until_writable(number).await?;
        }
        Ok(members)
    }

    /// Starts or restarts one member.
    ///
    /// # Errors
    /// If the binary does not start.
    pub fn start_one(&mut self, number: usize) -> Result<()> {
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let initial: Vec<String> =
            self.peer_ports.iter().enumerate().map(|(n, port)| format!("m{n}={}", url(*port))).collect();

        let mut command = Command::new(&self.binary);
        if self.binary.file_name().is_some_and(|name| name == "xebec") {
            command.arg("store");
        }
        let log = std::fs::File::create(self.dir.path().join(format!("m{number}.log")))?;
        command
            .arg(format!("--name=m{number}"))
            .arg(format!("--data-dir={}", self.data_dir(number).display()))
            .arg(format!("--listen-client-urls={}", url(self.client_ports[number])))
            .arg(format!("--advertise-client-urls={}", url(self.client_ports[number])))
            .arg(format!("--listen-peer-urls={}", url(self.peer_ports[number])))
            .arg(format!("--initial-advertise-peer-urls={}", url(self.peer_ports[number])))
            .arg(format!("--initial-cluster={}", initial.join(",")))
            .arg("--initial-cluster-state=new")
            .args(&self.shape.flags)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);

        let child = command.spawn().with_context(|| self.binary.display().to_string())?;
        self.children[number] = Some(child);
        Ok(())
    }

    /// Where a member keeps its data.
    pub fn data_dir(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("m{number}"))
    }

    /// Sets the fault conditions of a member's disk.
    ///
    /// # Errors
    /// If it has no disk of its own.
    pub fn set_disk(&self, number: usize, conditions: Conditions) -> Result<()> {
        self.disks.get(number).context("the members have no dedicated disks")?.set(conditions);
        Ok(())
    }

    /// Stops a member's process with SIGSTOP.
    ///
    /// # Errors
    /// It does not run.
    pub fn pause(&self, number: usize) -> Result<()> {
        Ok(kill(Pid::from_raw(self.pid(number)?.cast_signed()), Signal::SIGSTOP)?)
    }

    /// Resumes a paused member.
    ///
    /// # Errors
    /// If it is not running.
    pub fn resume(&self, number: usize) -> Result<()> {
        Ok(kill(Pid::from_raw(self.pid(number)?.cast_signed()), Signal::SIGCONT)?)
    }

    /// The running members' process ids.
    pub fn pids(&self) -> Vec<u32> {
        self.children.iter().flatten().map(Child::id).collect()
    }

    /// A running member's process id.
    ///
    /// # Errors
    /// It does not run.
    pub fn pid(&self, number: usize) -> Result<u32> {
        self.children[number].as_ref().map(Child::id).with_context(|| format!("member {number} is not running"))
    }

    /// How many members there are, running or not.
    pub fn count(&self) -> usize {
        self.shape.members
    }

    /// Kills a member with SIGKILL.
    ///
    /// # Errors
    /// It could not be killed.
    pub fn kill(&mut self, number: usize) -> Result<()> {
        if let Some(mut child) = self.children[number].take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// A new connection to a member.
    ///
    /// # Errors
    /// The address is refused by the client library.
    pub fn connect(&self, number: usize) -> Result<Channel> {
        let url = format!("http://127.0.0.1:{}", self.client_ports[number % self.count()]);
        Ok(Endpoint::from_shared(url)?.tcp_nodelay(true).connect_lazy())
    }

    /// A new connection to a member with the given flow control window.
    ///
    /// # Errors
    /// As [`Members::connect`].
    pub fn connect_with_window(&self, number: usize, window_bytes: u32) -> Result<Channel> {
        let url = format!("http://127.0.0.1:{}", self.client_ports[number % self.count()]);
        let endpoint = Endpoint::from_shared(url)?.tcp_nodelay(true);
        let endpoint = endpoint.initial_stream_window_size(window_bytes).initial_connection_window_size(window_bytes);
        Ok(endpoint.connect_lazy())
    }

    /// A new lazy connection to a member for unary requests.
    ///
    /// # Errors
    /// As [`Line::new`].
    pub fn line(&self, number: usize) -> Result<Line> {
        Line::new(self.client_ports[number % self.count()])
    }

    /// The current leader.
    ///
    /// # Errors
    /// If no member reports one in time.
    pub async fn leader(&self) -> Result<usize> {
        let started = Instant::now();
        while started.elapsed() < START_LIMIT {
            for number in 0..self.count() {
                if self.children[number].is_some()
                    && let Ok(status) =
                        look(MaintenanceClient::new(self.connect(number)?).status(StatusRequest {})).await
                    && status.header.is_some_and(|header| header.member_id == status.leader)
                {
                    return Ok(number);
                }
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
        bail!("no leader within {START_LIMIT:?}")
    }

    /// A member's status.
    ///
    /// # Errors
    /// If it does not respond.
    pub async fn status(&self, number: usize) -> Result<StatusResponse> {
        Ok(MaintenanceClient::new(self.connect(number)?).status(StatusRequest {}).await?.into_inner())
    }

    /// The value of a member's metric that has no labels.
    ///
    /// # Errors
    /// It does not answer, or has none of that name.
    pub async fn metric(&self, number: usize, name: &str) -> Result<f64> {
        let mut page = String::new();
        let ask = async {
            let mut stream = TcpStream::connect(("127.0.0.1", self.client_ports[number])).await?;
            // With HTTP/1.0 the body is not chunked and ends with the connection.
            stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n").await?;
            stream.read_to_string(&mut page).await
        };
        timeout(LOOK_LIMIT, ask).await.context("member is unreachable")??;
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("member {number} has no metric {name}"))?.parse()?)
    }

    /// Waits until a member answers a linearizable read.
    ///
    /// # Errors
    /// It does not in time.
    pub async fn wait_until_answers(&self, number: usize) -> Result<()> {
        let request = || RangeRequest { key: "ready".into(), ..Default::default() };
        self.wait_until(number, RESTART_LIMIT, |mut kv| async move { kv.range(request()).await }).await
    }

    /// Waits until a write through that member is acknowledged.
    ///
    /// # Errors
    /// It is not in time.
    pub async fn wait_until_writable(&self, number: usize) -> Result<()> {
        let request = || PutRequest { key: "ready".into(), ..Default::default() };
        self.wait_until(number, START_LIMIT, |mut kv| async move { kv.put(request()).await }).await
    }

    /// Calls a member until it succeeds, each time on a new connection.
    async fn wait_until<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        number: usize,
        limit: Duration,
        call: impl Fn(KvClient<Channel>) -> F,
    ) -> Result<()> {
        let started = Instant::now();
        while let Err(error) = look(call(KvClient::new(self.connect(number)?))).await {
            if started.elapsed() > limit {
                bail!("member {number} of {} does not serve after {limit:?}: {error:#}", self.binary.display());
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
        Ok(())
    }
}

/// The result of a call, if it completes within [`LOOK_LIMIT`].
async fn look<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T> {
    Ok(timeout(LOOK_LIMIT, call).await.context("member is unreachable")??.into_inner())
}

impl Drop for Members {
    fn drop(&mut self) {
        for disk in &self.disks {
            // A process blocked on its disk cannot be killed.
            disk.set(Conditions::default());
        }

        // Stop gracefully first: an instrumented binary writes its profile at exit.
        for child in self.children.iter().flatten() {
            if let Err(error) = kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGTERM) {
                eprintln!("process {}: {error}", child.id());
            }
        }

        let asked = Instant::now();
        let runs = |child: &mut Child| matches!(child.try_wait(), Ok(None));
        while self.children.iter_mut().flatten().any(runs) && asked.elapsed() < STOP_LIMIT {
            std::thread::sleep(LOOK_PAUSE);
        }

        for child in self.children.iter_mut().flatten() {
            if child.kill().is_ok() && child.wait().is_err() {
                eprintln!("process {} is still running", child.id());
            }
        }
    }
}
