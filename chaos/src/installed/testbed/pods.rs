//! Connections from inside the web server's pod of a node.
//!
//! A thread enters the pod's network namespace. That needs neither the API nor the node's agent, either of which may be broken.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket},
    sync::{Mutex, PoisonError},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::sched::{CloneFlags, setns};

use super::workloads::{self, PAGE_BYTES};

const TIMEOUT: Duration = Duration::from_secs(2);
const CLUSTER_DNS: (Ipv4Addr, u16) = (Ipv4Addr::new(10, 96, 0, 10), 53);
/// One question, with recursion desired (RFC 1035, 4.1.1).
const QUERY_HEADER: [u8; 12] = [0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
/// The root label, the type A and the class IN.
const QUERY_END: [u8; 5] = [0, 0, 1, 0, 1];
const DNS_MESSAGE_BYTES_MAX: usize = 512;

pub(super) struct Pods {
    run_name: String,
    /// By node: the server's process when it was last found.
    processes: Mutex<BTreeMap<String, u32>>,
}

impl Pods {
    pub(super) fn new(run_name: &str) -> Self {
        Self { run_name: run_name.to_owned(), processes: Mutex::default() }
    }

    pub(super) fn address(&self, node: &str) -> Result<IpAddr> {
        self.inside(node, || Ok(dns_socket()?.local_addr()?.ip()))
    }

    /// Fetches the page, which takes many packets of the largest size.
    pub(super) fn fetch(&self, node: &str, server: SocketAddr) -> Result<()> {
        self.inside(node, || {
            let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.write_all(b"GET /page HTTP/1.0\r\n\r\n")?;
            stream.read_exact(&mut vec![0; PAGE_BYTES]).context("the page is incomplete")
        })
    }

    pub(super) fn resolve(&self, node: &str, name: &str, expected: Ipv4Addr) -> Result<()> {
        let mut query = QUERY_HEADER.to_vec();
        for label in name.split('.') {
            query.push(label.len().try_into()?);
            query.extend(label.bytes());
        }
        query.extend(QUERY_END);

        self.inside(node, || {
            let socket = dns_socket()?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            socket.send(&query)?;

            let mut response = [0; DNS_MESSAGE_BYTES_MAX];
            let length = socket.recv(&mut response).context("no response")?;
            let records = response.get(query.len()..length).unwrap_or_default();
            ensure!(records.windows(4).any(|bytes| bytes == expected.octets()), "{name} is not {expected}");
            Ok(())
        })
    }

    fn inside<T: Send>(&self, node: &str, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let namespace = File::open(format!("/proc/{}/ns/net", self.process(node)?))?;
        let entered = || {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            work()
        };
        thread::scope(|scope| scope.spawn(entered).join()).map_err(|_| anyhow!("a client in a pod panicked"))?
    }

    fn process(&self, node: &str) -> Result<u32> {
        let root = workloads::document_root(&self.run_name, node);
        let is_server = |pid: &u32| {
            let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.split('\0').any(|word| word == root)
        };

        let mut processes = self.processes.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pid) = processes.get(node).copied().filter(is_server) {
            return Ok(pid);
        }

        // The server forks for each connection, and those processes end soon.
        let pids = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let pid = pids.filter(is_server).min().with_context(|| format!("the pod on {node} does not run"))?;
        processes.insert(node.to_owned(), pid);
        Ok(pid)
    }
}

fn dns_socket() -> Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect(CLUSTER_DNS)?;
    Ok(socket)
}
