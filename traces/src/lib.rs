//! OpenTelemetry traces: sampling, W3C trace context, and export by OTLP over gRPC (ADR 123). This crate is internal.
//!
//! A [`Tracer`] begins a trace, and [`Span::scope`] makes its span the current one of a future. Code below that calls [`child`]
//! and [`propagate`], and needs no tracer. Spans are independent of the log, so each component sets up its own.

#![forbid(unsafe_code)]

mod config;
mod context;
mod export;
mod span;

pub use config::{Config, ConfigError};
pub use context::SpanContext;
pub use export::Exporter;
pub use span::{Caller, Span, Tracer, child, propagate};
pub use xebec_proto::otlp::SpanKind;
