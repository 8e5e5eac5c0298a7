//! The server's outer layers: locks and elections, range streams, HTTP, the JSON gateway, TLS and limits.

mod concurrency;
mod gateway;
mod http;
mod limits;
mod monitoring;
mod peers;
mod ports;
mod range_stream;
mod secrets;
mod slow_readers;
mod tls;
mod websocket;
