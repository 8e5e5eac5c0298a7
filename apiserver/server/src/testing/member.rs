//! A one-member store in this process, for the unit and integration tests.

use std::net::SocketAddr;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const REMOVAL_ATTEMPTS_MAX: usize = 50;

/// A running member with an empty data directory, behind a relay that can be paused. It stops when it is dropped.
pub struct TestStore {
    /// Where clients reach it.
    pub url: String,
    paused: watch::Sender<bool>,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl TestStore {
    /// Starts a member whose clients connect to this loopback port.
    pub fn start(port: u16, more_flags: &[&str]) -> Self {
        let ports = xebec_machine::free_ports(2);
        let [member, peer] = [ports[0], ports[1]].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut arguments = vec![
            "--name=test".to_owned(),
            format!("--data-dir={}", directory.path().join("store").display()),
            format!("--listen-client-urls=http://{member}"),
            format!("--advertise-client-urls=http://{member}"),
            format!("--listen-peer-urls=http://{peer}"),
            format!("--initial-advertise-peer-urls=http://{peer}"),
            format!("--initial-cluster=test=http://{peer}"),
        ];
        arguments.extend(more_flags.iter().map(|flag| (*flag).to_owned()));
        let flags = xebec_store::Flags::read(arguments, std::iter::empty()).expect("valid flags");

        let paused = watch::Sender::new(false);
        let stop = CancellationToken::new();
        let is_paused = paused.subscribe();
        let stopped = stop.clone();
        // A runtime of its own: most tests have one thread, and keep it busy.
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
            runtime.expect("a runtime").block_on(async {
                let listener = TcpListener::bind(("127.0.0.1", port)).await.expect("the client port");
                tokio::spawn(relay(listener, member, is_paused, stopped.clone()));
                xebec_store::run(flags, stopped).await.expect("the store runs");
            });
            remove(&directory.keep());
        });
        Self { url: format!("http://127.0.0.1:{port}"), paused, stop, thread: Some(thread) }
    }

    /// Stops passing bytes, or resumes. Connections stay open, as those to a member without a quorum do.
    pub fn pause(&self, is_paused: bool) {
        self.paused.send_replace(is_paused);
    }

    /// Stops the member, and waits until its ports are free.
    pub fn stop(&mut self) {
        self.stop.cancel();
        let ended = self.thread.take().map(JoinHandle::join);
        assert!(ended.is_none_or(|ended| ended.is_ok()) || std::thread::panicking(), "the store failed");
    }
}

impl Drop for TestStore {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Waits for RocksDB, which may still be closing: it aborts a process that exits meanwhile. Each directory holds the store's disk
/// reserve.
fn remove(directory: &Path) {
    for _ in 0..REMOVAL_ATTEMPTS_MAX {
        if !has_open_file(directory) && std::fs::remove_dir_all(directory).is_ok() {
            return;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    std::fs::remove_dir_all(directory).unwrap_or_default();
}

fn has_open_file(directory: &Path) -> bool {
    let mut descriptors = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    descriptors.any(|descriptor| std::fs::read_link(descriptor.path()).is_ok_and(|file| file.starts_with(directory)))
}

async fn relay(listener: TcpListener, member: SocketAddr, is_paused: watch::Receiver<bool>, stop: CancellationToken) {
    while let Some(Ok((client, _))) = stop.run_until_cancelled(listener.accept()).await {
        let Ok(server) = TcpStream::connect(member).await else { continue };
        client.set_nodelay(true).and_then(|()| server.set_nodelay(true)).expect("TCP_NODELAY");
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        for (from, to) in [(from_client, to_server), (from_server, to_client)] {
            tokio::spawn(stop.clone().run_until_cancelled_owned(copy(from, to, is_paused.clone())));
        }
    }
}

async fn copy(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut is_paused: watch::Receiver<bool>) {
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(read @ 1..) = from.read(&mut buffer).await {
        let may_pass = is_paused.wait_for(|is_paused| !is_paused).await.is_ok();
        if !may_pass || to.write_all(&buffer[..read]).await.is_err() {
            return;
        }
    }
}
