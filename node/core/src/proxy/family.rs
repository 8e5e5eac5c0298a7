//! IP families. Each has a table of its own, as in kube-proxy.

use std::{
    fmt::{Debug, Display},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

/// The address type of a family.
pub trait Family: Copy + Ord + Debug + Display + FromStr + Into<IpAddr> + Send + Sync + 'static {
    /// A range of addresses.
    type Net: Copy + Eq + Debug + Display + Send + Sync;
    /// As in an EndpointSlice's `addressType`.
    const NAME: &'static str;
    /// The family's keyword in nftables.
    const NFT: &'static str;
    /// The type of an address in nftables.
    const NFT_ADDRESS: &'static str;
    /// The loopback range, on which node ports are not served.
    const LOOPBACK: &'static str;
    /// A range that has no client in it.
    const NO_HOST: Self::Net;

    /// The range, if it is of this family.
    fn net(range: IpNet) -> Option<Self::Net>;
}

impl Family for Ipv4Addr {
    type Net = Ipv4Net;
    const NAME: &'static str = "IPv4";
    const NFT: &'static str = "ip";
    const NFT_ADDRESS: &'static str = "ipv4_addr";
    const LOOPBACK: &'static str = "127.0.0.0/8";
    const NO_HOST: Ipv4Net = Ipv4Net::new_assert(Self::UNSPECIFIED, 32);

    fn net(range: IpNet) -> Option<Ipv4Net> {
        if let IpNet::V4(range) = range { Some(range.trunc()) } else { None }
    }
}

impl Family for Ipv6Addr {
    type Net = Ipv6Net;
    const NAME: &'static str = "IPv6";
    const NFT: &'static str = "ip6";
    const NFT_ADDRESS: &'static str = "ipv6_addr";
    const LOOPBACK: &'static str = "::1";
    const NO_HOST: Ipv6Net = Ipv6Net::new_assert(Self::UNSPECIFIED, 128);

    fn net(range: IpNet) -> Option<Ipv6Net> {
        if let IpNet::V6(range) = range { Some(range.trunc()) } else { None }
    }
}
