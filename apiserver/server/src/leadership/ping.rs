//! ICMP echo requests to another master's host. Its kernel responds, so the result says nothing about that master's load.

use socket2::{Domain, Protocol, Socket, Type};
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep_until};

const PACKET_BYTES_DEFAULT: usize = 1_500;
/// A jumbo frame.
const PACKET_BYTES_MAX: usize = 9_000;
const IPV4_HEADER_BYTES: usize = 20;
const IPV6_HEADER_BYTES: usize = 40;
const ICMP_HEADER_BYTES: usize = 8;
/// The payload ends in a random number, by which its reply is known. The kernel may replace the header's identifier.
const TOKEN_BYTES: usize = 8;
/// The time between two requests of one call.
pub(super) const INTERVAL: Duration = Duration::from_millis(25);
/// A reply counts until this long after the last request.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Size {
    Small,
    /// As large as the route allows.
    Full,
}

pub(super) struct Pinger {
    socket: UdpSocket,
    is_ipv4: bool,
}

impl Pinger {
    /// Needs `CAP_NET_RAW`, or a group in `net.ipv4.ping_group_range`.
    pub(super) fn connect(host: IpAddr) -> io::Result<Self> {
        let is_ipv4 = host.is_ipv4();
        let (domain, protocol) =
            if is_ipv4 { (Domain::IPV4, Protocol::ICMPV4) } else { (Domain::IPV6, Protocol::ICMPV6) };
        let socket = Socket::new(domain, Type::DGRAM, Some(protocol))
            .or_else(|_| Socket::new(domain, Type::RAW, Some(protocol)))?;

        socket.set_nonblocking(true)?;
        socket.connect(&SocketAddr::new(host, 0).into())?;
        Ok(Self { socket: UdpSocket::from_std(socket.into())?, is_ipv4 })
    }

    /// Sends `count` requests, and returns how many of them got no reply.
    pub(super) async fn count_lost(&self, size: Size, count: u32) -> u32 {
        let message_bytes = self.message_bytes(size);
        let mut buffer = vec![0; PACKET_BYTES_MAX];
        let mut unanswered = BTreeSet::new();

        for number in 1..=count {
            let token: [u8; TOKEN_BYTES] = rand::random();
            unanswered.insert(token);
            if let Err(error) = self.socket.send(&request(self.is_ipv4, message_bytes, token)).await {
                tracing::debug!(%error, "failed to send an echo request");
            }

            let is_last = number == count;
            let deadline = Instant::now() + if is_last { REPLY_TIMEOUT } else { INTERVAL };
            while !(is_last && unanswered.is_empty())
                && let Some(length) = self.receive(&mut buffer, deadline).await
            {
                if let Some(token) = reply_token(self.is_ipv4, &buffer[..length]) {
                    unanswered.remove(&token);
                }
            }
        }
        u32::try_from(unanswered.len()).unwrap_or(count)
    }

    /// A packet that has arrived counts also after the deadline: this process may have been stalled.
    async fn receive(&self, buffer: &mut [u8], deadline: Instant) -> Option<usize> {
        tokio::select! {
            biased;
            // An error is that of an earlier request, which stays unanswered.
            received = self.socket.recv(buffer) => Some(received.unwrap_or(0)),
            () = sleep_until(deadline) => None,
        }
    }

    fn message_bytes(&self, size: Size) -> usize {
        if size == Size::Small {
            return ICMP_HEADER_BYTES + TOKEN_BYTES;
        }

        let route_mtu = nix::sys::socket::getsockopt(&self.socket, nix::sys::socket::sockopt::IpMtu).ok();
        let packet_bytes = route_mtu.and_then(|mtu| usize::try_from(mtu).ok()).unwrap_or(PACKET_BYTES_DEFAULT);
        packet_bytes.min(PACKET_BYTES_MAX) - if self.is_ipv4 { IPV4_HEADER_BYTES } else { IPV6_HEADER_BYTES }
    }
}

/// The types of an echo request and its reply (RFC 792, RFC 4443).
fn echo_types(is_ipv4: bool) -> (u8, u8) {
    if is_ipv4 { (8, 0) } else { (128, 129) }
}

fn request(is_ipv4: bool, length: usize, token: [u8; TOKEN_BYTES]) -> Vec<u8> {
    let mut message = vec![0; length - TOKEN_BYTES];
    message[0] = echo_types(is_ipv4).0;
    message.extend(token);

    // For IPv6 the kernel computes it, since it covers the addresses.
    if is_ipv4 {
        let checksum = checksum(&message);
        message[2..4].copy_from_slice(&checksum.to_be_bytes());
    }
    message
}

/// RFC 1071.
fn checksum(message: &[u8]) -> u16 {
    let word = |pair: &[u8]| u32::from(u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]));
    let mut sum: u32 = message.chunks(2).map(word).sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

fn reply_token(is_ipv4: bool, packet: &[u8]) -> Option<[u8; TOKEN_BYTES]> {
    // A raw IPv4 socket also delivers the IP header, whose first byte has the version and the header's length in words.
    let first = *packet.first()?;
    let message = if is_ipv4 && first >> 4 == 4 { packet.get(usize::from(first & 0xf) * 4..)? } else { packet };

    let is_reply = *message.first()? == echo_types(is_ipv4).1;
    message.last_chunk().copied().filter(|_| is_reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: [u8; TOKEN_BYTES] = [1, 2, 3, 4, 5, 6, 7, 0xff];

    #[test]
    fn a_request_of_any_length_has_a_valid_checksum() {
        for length in [16, 1_451, 8_980] {
            let message = request(true, length, TOKEN);
            assert_eq!((message.len(), checksum(&message)), (length, 0));
        }
    }

    #[test]
    fn only_an_echo_reply_has_a_token() {
        let message = |kind: u8| [&[kind, 0, 0, 0, 0, 0, 0, 0], &TOKEN[..]].concat();
        let with_ip_header = |kind: u8| [&[0x45][..], &[0; 19], &message(kind)].concat();

        assert_eq!(reply_token(true, &message(0)), Some(TOKEN));
        assert_eq!(reply_token(true, &with_ip_header(0)), Some(TOKEN));
        assert_eq!(reply_token(false, &message(129)), Some(TOKEN));

        assert_eq!(reply_token(true, &with_ip_header(3)), None, "a firewall's rejection quotes the request");
        assert_eq!(reply_token(false, &message(128)), None);
        assert_eq!(reply_token(true, &[]), None);
    }
}
