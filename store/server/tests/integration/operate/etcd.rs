//! etcd itself, and its tools: `ETCD_BIN`, `ETCDCTL_BIN` and `ETCDUTL_BIN`, or what is installed. Without them, the tests that need
//! them are reported as skipped.

use std::{
    env,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Instant,
};

use tempfile::TempDir;
use tonic::transport::Channel;
use xebec_machine::skip;
use xebec_proto::etcdserverpb::kv_client::KvClient;

use crate::processes::{PATIENCE, free_ports, get};

/// Whether etcd and etcdctl are available. If not, the calling test is reported as skipped and must return.
#[track_caller]
pub fn is_installed() -> bool {
    (env::var_os("ETCD_BIN").is_some() || skip::program("etcd").is_some())
        && (env::var_os("ETCDCTL_BIN").is_some() || skip::program("etcdctl").is_some())
}

/// A program of etcd's, and the Debian package that has it.
///
/// # Panics
/// If it is not there.
fn program(variable: &str, name: &str, package: &str) -> PathBuf {
    let path = PathBuf::from(env::var(variable).unwrap_or_else(|_| name.to_owned()));
    let found = Command::new(&path).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    if let Err(error) = found {
        let path = path.display();
        panic!("{path}: {error}; install the package {package} (`cargo xtask test` does), or set {variable}");
    }
    path
}

/// Runs etcdctl and answers with what it printed.
pub fn etcdctl(arguments: &[&str]) -> String {
    run(&program("ETCDCTL_BIN", "etcdctl", "etcd-client"), arguments)
}

/// Runs what works on etcd's files: `ETCDUTL_BIN`, or the etcdctl that did so before 3.6. Each etcd starts on the files of the
/// releases next to its own only.
pub fn etcdutl(arguments: &[&str]) -> String {
    match env::var("ETCDUTL_BIN") {
        Ok(etcdutl) => run(Path::new(&etcdutl), arguments),
        Err(_) => etcdctl(arguments),
    }
}

fn run(program: &Path, arguments: &[&str]) -> String {
    let output = Command::new(program).env("ETCDCTL_API", "3").args(arguments).output().unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{} {arguments:?}: {out}{err}", program.display());
    out.into_owned()
}

/// A real etcd, killed when dropped.
pub struct Etcd {
    pub dir: TempDir,
    child: Child,
    pub client: u16,
}

impl Etcd {
    /// Starts an empty one.
    pub async fn start() -> Etcd {
        let dir = TempDir::new().unwrap();
        let ports = free_ports(2);
        Etcd::start_on(dir, ports[0], ports[1]).await
    }

    /// Starts an empty one whose database stays behind its log.
    pub async fn start_lazy() -> Etcd {
        let ports = free_ports(2);
        Etcd::start_with(TempDir::new().unwrap(), ports[0], ports[1], &["--backend-batch-interval=1h"]).await
    }

    /// Starts one on `data` inside `dir`, and waits until it serves.
    pub async fn start_on(dir: TempDir, client: u16, peer: u16) -> Etcd {
        Etcd::start_with(dir, client, peer, &[]).await
    }

    async fn start_with(dir: TempDir, client: u16, peer: u16, more: &[&str]) -> Etcd {
        let client_url = format!("http://127.0.0.1:{client}");
        let peer_url = format!("http://127.0.0.1:{peer}");
        let child = Command::new(program("ETCD_BIN", "etcd", "etcd-server"))
            .args([
                "--name=e0",
                &format!("--data-dir={}", Etcd::data_dir(dir.path()).display()),
                &format!("--listen-client-urls={client_url}"),
                &format!("--advertise-client-urls={client_url}"),
                &format!("--listen-peer-urls={peer_url}"),
                &format!("--initial-advertise-peer-urls={peer_url}"),
                &format!("--initial-cluster=e0={peer_url}"),
            ])
            .args(more)
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(dir.path().join("log")).unwrap())
            .spawn()
            .unwrap();
        let etcd = Etcd { dir, child, client };

        let deadline = Instant::now() + PATIENCE;
        let mut kv = KvClient::new(etcd.channel());
        while let Err(status) = kv.range(get(b"nothing")).await {
            assert!(Instant::now() < deadline, "etcd: {status}\n{}", etcd.log());
            tokio::task::yield_now().await;
        }
        etcd
    }

    pub fn data_dir(dir: &Path) -> PathBuf {
        dir.join("data")
    }

    /// Stops it gracefully or kills it, leaving its directory.
    pub fn end(mut self, in_good_order: bool) -> TempDir {
        if in_good_order {
            let stopped = Command::new("kill").arg(self.child.id().to_string()).status().unwrap();
            assert!(stopped.success());
            self.child.wait().unwrap();
        }
        std::mem::replace(&mut self.dir, TempDir::new().unwrap())
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.client)
    }

    pub fn channel(&self) -> Channel {
        Channel::from_shared(self.url()).unwrap().connect_lazy()
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        if self.child.try_wait().unwrap().is_none() {
            self.child.kill().unwrap();
            self.child.wait().unwrap();
        }
        if std::thread::panicking() {
            eprintln!("--- etcd\n{}", self.log());
        }
    }
}
