//! Clients and servers of this process inside the network namespaces of pods and nodes, so that no image needs such programs.

use std::{
    fs::File,
    io::{self, ErrorKind, Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result};
use nix::sched::{CloneFlags, setns};

use crate::{
    api::{Api, text},
    fixture,
    node::{self, Node, SANDBOX},
};

/// Where [`Site::serve`] listens, for TCP and UDP.
pub(crate) const PORT: u16 = 8080;
/// The address of the cluster's bridge, beside which this process runs.
pub(crate) const OUTSIDE: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
const REPLY_BYTES_MAX: usize = 128;

/// A network namespace, and its address.
pub(crate) struct Site {
    namespace: File,
    pub(crate) address: IpAddr,
}

impl Site {
    pub(crate) fn outside() -> Result<Self> {
        Ok(Self { namespace: File::open("/proc/self/ns/net")?, address: OUTSIDE.into() })
    }

    pub(crate) fn of_node(node: &Node) -> Result<Self> {
        Ok(Self { namespace: File::open(node::network_namespace(&node.host)?)?, address: node.host.address.into() })
    }

    /// Waits until the pod is ready.
    pub(crate) async fn of_pod(api: &Api, node: &Node, stem: &str) -> Result<Self> {
        let address = text(&fixture::ready(api, node, stem).await?["status"]["podIP"]).parse()?;
        Ok(Self { namespace: File::open(format!("/proc/{}/ns/net", node.pid(stem, SANDBOX).await?))?, address })
    }

    /// Runs `work` on a thread in the namespace. A socket stays in the namespace in which it was made.
    pub(crate) fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        let inside = || setns(&self.namespace, CloneFlags::CLONE_NEWNET).map(|()| work());
        Ok(thread::scope(|scope| scope.spawn(inside).join()).ok().context("a thread has panicked")??)
    }

    /// Sends a [`Reply`] for every byte, until this process ends.
    pub(crate) fn serve(&self) -> Result<()> {
        let address = self.address;
        let reply = move |client: SocketAddr| format!("{address} {}", client.ip());

        let udp = self.enter(|| UdpSocket::bind((address, PORT)))??;
        thread::spawn(move || {
            while let Ok((_, client)) = udp.recv_from(&mut [0]) {
                udp.send_to(reply(client).as_bytes(), client).ok();
            }
        });

        let tcp = self.enter(|| TcpListener::bind((address, PORT)))??;
        thread::spawn(move || {
            while let Ok((mut stream, client)) = tcp.accept() {
                thread::spawn(move || {
                    while stream.read_exact(&mut [0]).and_then(|()| stream.write_all(reply(client).as_bytes())).is_ok()
                    {
                    }
                });
            }
        });
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) server: IpAddr,
    /// As the server sees it.
    pub(crate) client: IpAddr,
}

pub(crate) enum Flow {
    Tcp(TcpStream),
    Udp(UdpSocket),
}

impl Flow {
    pub(crate) fn tcp(target: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&target, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        Ok(Self::Tcp(stream))
    }

    pub(crate) fn udp(source_port: u16, target: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, source_port))?;
        socket.connect(target)?;
        socket.set_read_timeout(Some(timeout))?;
        Ok(Self::Udp(socket))
    }

    pub(crate) fn ask(&mut self) -> io::Result<Reply> {
        let mut buffer = [0; REPLY_BYTES_MAX];
        let length = match self {
            Self::Tcp(stream) => stream.write_all(&[0]).and_then(|()| stream.read(&mut buffer))?,
            Self::Udp(socket) => {
                // An error that an earlier packet has caused would fail this one.
                socket.take_error()?;
                socket.send(&[0]).and_then(|_| socket.recv(&mut buffer))?
            }
        };

        let parse = || {
            let (server, client) = str::from_utf8(&buffer[..length]).ok()?.split_once(' ')?;
            Some(Reply { server: server.parse().ok()?, client: client.parse().ok()? })
        };
        parse().ok_or_else(|| ErrorKind::ConnectionReset.into())
    }
}

/// What a client can tell of a failure: whether it had to wait for it.
pub(crate) fn describe(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "dropped".to_owned(),
        ErrorKind::ConnectionRefused
        | ErrorKind::ConnectionReset
        | ErrorKind::BrokenPipe
        | ErrorKind::PermissionDenied => "refused".to_owned(),
        _ => error.to_string(),
    }
}
