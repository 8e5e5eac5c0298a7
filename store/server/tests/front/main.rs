//! The server's outer layers: locks and elections, range streams, HTTP, the JSON gateway, TLS and limits.
#![allow(clippy::unwrap_used, reason = "a test")]

mod concurrency;
mod gateway;
mod http;
mod limits;
mod monitoring;
mod peers;
mod ports;
#[path = "../processes/mod.rs"]
mod processes;
mod range_stream;
mod secrets;
mod slow_readers;
mod tls;
mod websocket;
