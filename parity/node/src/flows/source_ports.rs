//! The source ports of UDP flows. The kernel takes a socket with a recently used port for an open flow, so each side of a
//! scenario counts through a range of its own.

use std::{
    io::{self, ErrorKind},
    net::SocketAddr,
    time::Duration,
};

use crate::sockets::Flow;

const PORTS_PER_SLOT: u16 = 1_200;
const PORT_MIN: u16 = 11_000;

pub(super) struct SourcePorts {
    first: u16,
    next_offset: u16,
}

impl SourcePorts {
    /// `slot` is unique among those that run at once.
    pub(super) fn new(slot: u16) -> Self {
        Self { first: PORT_MIN + slot * PORTS_PER_SLOT, next_offset: 0 }
    }

    /// A flow from the next free port. The ranges include ephemeral ports, and node ports, which the agent binds at 127.0.0.1.
    pub(super) fn connect(&mut self, target: SocketAddr, timeout: Duration) -> io::Result<Flow> {
        for _ in 0..PORTS_PER_SLOT {
            let port = self.first + self.next_offset;
            self.next_offset = (self.next_offset + 1) % PORTS_PER_SLOT;

            match Flow::udp(port, target, timeout) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                result => return result,
            }
        }
        Err(ErrorKind::AddrInUse.into())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, UdpSocket};

    use super::*;

    #[test]
    fn a_port_that_is_bound_at_loopback_is_skipped() {
        let server = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = server.local_addr().unwrap();
        let mut ports = SourcePorts { first: address.port(), next_offset: 0 };

        let flow = ports.connect(address, Duration::from_secs(1)).unwrap();

        let Flow::Udp(socket) = flow else { panic!("the flow is not UDP") };
        assert!(socket.local_addr().unwrap().port() > address.port());
    }
}
