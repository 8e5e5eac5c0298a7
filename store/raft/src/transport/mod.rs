//! Client side of the peer protocol: channels, headers and multiplexed RPC streams.

pub(crate) mod channel;
pub(crate) mod heartbeats;
pub(crate) mod peer_rpc;
pub(crate) mod peers;
