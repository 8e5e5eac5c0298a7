//! Whether masters reach each other's ports. A member behind a firewall would otherwise be added, and never start.

use std::{net::IpAddr, time::Duration};

use futures::future::join_all;
use tokio::net::{TcpListener, TcpStream};

use super::{API_PORT, STORE_CLIENT_PORT, STORE_PEER_PORT};

const PORTS: [u16; 3] = [STORE_CLIENT_PORT, STORE_PEER_PORT, API_PORT];
/// A kernel answers whatever the load, and has sent its SYN three times by then.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The ports of a master at `address` that take no connection.
pub async fn blocked(address: IpAddr) -> Vec<u16> {
    let try_port = async |port| (!is_open(address, port).await).then_some(port);
    join_all(PORTS.map(try_port)).await.into_iter().flatten().collect()
}

/// Takes connections on the ports of a master that has not started. One that cannot be bound has a listener already.
pub async fn listen(address: IpAddr) -> Vec<TcpListener> {
    join_all(PORTS.map(|port| TcpListener::bind((address, port)))).await.into_iter().flatten().collect()
}

pub async fn is_open(address: IpAddr, port: u16) -> bool {
    matches!(tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((address, port))).await, Ok(Ok(_)))
}
