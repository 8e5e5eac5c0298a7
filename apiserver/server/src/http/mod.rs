//! HTTP: the TLS listener, requests and replies, limits, and the mapping of failures to `Status`.

mod body;
mod certified_connections;
mod charge;
mod chunked;
mod client_certificate;
mod error;
mod exchange;
mod in_flight;
mod listener;
mod metrics;
mod reply;
mod throttle;
mod upgrade;
pub mod websocket;

pub use body::{BodyBudget, InboundBody, Reservation, read_body};
pub use certified_connections::CertifiedConnections;
pub use charge::Charge;
pub use chunked::{chunked_reply, coalesce, fallible_body, paced};
pub use client_certificate::{ClientCertificate, Issuer};
pub use error::{negotiation_status, options_status, status_reply, status_reply_to};
pub use exchange::{Exchange, attributes, is_proxied, random_uuid, waiting};
pub(crate) use listener::bind;
pub use listener::{Peer, serve};
pub use metrics::{Metrics, Outcome, RequestLabels};
pub use reply::{Body, Reply, accepts_gzip, bytes_reply, empty_body, full_body, json_reply, stream_body, text_reply};
pub use throttle::{FairThrottle, Throttle};
pub use upgrade::Upgrade;
