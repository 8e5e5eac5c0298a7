//! Spans, and the current one of a task.
//!
//! - The root of a trace decides whether it is sampled, and its descendants follow, also in other processes.
//! - A span that is not sampled allocates nothing. Without a tracer it has no IDs either.
//! - A span is queued when it is dropped, and never waits: if the queue is full, it is counted and lost.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::HeaderMap;
use tokio::sync::mpsc;
use xebec_proto::otlp::{self, SpanKind, SpanStatus, StatusCode, any_value::Value};

use crate::config::{Config, ConfigError, MILLION};
use crate::context::SpanContext;
use crate::export::{DROPPED, Exporter};

/// Ended spans that wait for the collector.
const QUEUED_SPANS_MAX: usize = 4096;
/// Longest name, attribute value or error message, in bytes. Clients choose some of them.
const TEXT_BYTES_MAX: usize = 512;

tokio::task_local! {
    static CURRENT: Option<Active>;
}

#[derive(Clone)]
struct Active {
    tracer: Tracer,
    context: SpanContext,
}

/// The span of another process on whose behalf a request is made.
#[derive(Clone, Copy, Debug)]
pub enum Caller {
    /// Its trace is continued, and it decides whether that is sampled.
    Trusted(SpanContext),
    /// A new trace links to it: no client can make the server record its requests.
    Untrusted(SpanContext),
}

/// Begins the traces of one component.
#[derive(Clone)]
pub struct Tracer {
    queue: Arc<mpsc::Sender<otlp::Span>>,
    rate_per_million: u32,
}

impl Tracer {
    /// A tracer, and the exporter that must run for its spans to be sent. `resource` describes the process. It needs a tokio
    /// runtime, and opens no connection yet.
    ///
    /// # Errors
    /// A field of `config` is invalid.
    pub fn new(config: &Config, resource: &[(&str, &str)]) -> Result<(Self, Exporter), ConfigError> {
        let (queue, ended) = mpsc::channel(QUEUED_SPANS_MAX);
        let tracer = Self { queue: Arc::new(queue), rate_per_million: config.rate_per_million()? };

        let attributes = resource.iter().map(|(key, value)| text_attribute(key, value)).collect();
        Ok((tracer, Exporter::new(config.channel()?, otlp::Resource { attributes }, ended)))
    }

    /// A child of the current span, or else the root of a new trace.
    pub fn span(&self, kind: SpanKind, name: impl FnOnce() -> String) -> Span {
        self.begin(current().map(|active| active.context), kind, name)
    }

    /// The span of a request that arrived at `received`.
    pub fn request(&self, caller: Option<Caller>, received: SystemTime, name: impl FnOnce() -> String) -> Span {
        let parent = if let Some(Caller::Trusted(context)) = caller { Some(context) } else { None };
        let mut span = self.begin(parent, SpanKind::Server, name);

        if let Some(record) = &mut span.record {
            record.start_time_unix_nano = unix_nanos(received);
            if let Some(Caller::Untrusted(context)) = caller {
                record.links.push(otlp::Link { trace_id: trace_id(context), span_id: span_id(context) });
            }
        }
        span
    }

    fn begin(&self, parent: Option<SpanContext>, kind: SpanKind, name: impl FnOnce() -> String) -> Span {
        let own_id = rand::random::<u64>().max(1);
        let context = match parent {
            Some(parent) => SpanContext { span_id: own_id, ..parent },
            None => {
                let is_sampled = rand::random_range(0..MILLION) < self.rate_per_million;
                SpanContext { trace_id: rand::random::<u128>().max(1), span_id: own_id, is_sampled }
            }
        };

        let record = context.is_sampled.then(|| {
            Box::new(otlp::Span {
                trace_id: trace_id(context),
                span_id: span_id(context),
                parent_span_id: parent.map(span_id).unwrap_or_default(),
                name: bounded(&name()),
                kind: kind.into(),
                start_time_unix_nano: unix_nanos(SystemTime::now()),
                status: Some(failure("cancelled")),
                ..otlp::Span::default()
            })
        });
        Span { active: Some(Active { tracer: self.clone(), context }), record }
    }
}

/// One operation. If it is dropped before [`Span::end`], it has failed as `cancelled`. The default does nothing.
#[derive(Default)]
pub struct Span {
    active: Option<Active>,
    /// `None` unless it is sampled.
    record: Option<Box<otlp::Span>>,
}

impl Span {
    /// Whether attributes are kept.
    pub fn is_sampled(&self) -> bool {
        self.record.is_some()
    }

    /// Adds an attribute.
    pub fn set(&mut self, key: &str, value: &str) {
        if let Some(record) = &mut self.record {
            record.attributes.push(text_attribute(key, value));
        }
    }

    /// Adds an attribute that is a number.
    pub fn set_number(&mut self, key: &str, value: i64) {
        if let Some(record) = &mut self.record {
            record.attributes.push(attribute(key, Value::IntValue(value)));
        }
    }

    /// Makes this the current span while `future` runs. Tasks that it spawns have none.
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.active.clone(), future)
    }

    /// Names this span as the caller in an outgoing request.
    pub fn propagate(&self, headers: &mut HeaderMap) {
        if let Some(active) = &self.active {
            active.context.write(headers);
        }
    }

    /// Ends the span, as failed if there is an `error`. Its text goes to the collector, and must hold no secret.
    pub fn end(mut self, error: Option<impl Display>) {
        if let Some(record) = &mut self.record {
            record.status = error.map(|error| failure(&error.to_string()));
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let (Some(mut record), Some(active)) = (self.record.take(), &self.active) else { return };
        // The wall clock may have been set back.
        record.end_time_unix_nano = unix_nanos(SystemTime::now()).max(record.start_time_unix_nano);
        if active.tracer.queue.try_send(*record).is_err() {
            DROPPED.inc(&[("cause", "queue_full")]);
        }
    }
}

/// A child of the current span. Outside a trace it does nothing.
pub fn child(kind: SpanKind, name: &str) -> Span {
    match current() {
        Some(parent) => parent.tracer.begin(Some(parent.context), kind, || name.to_owned()),
        None => Span::default(),
    }
}

/// Names the current span as the caller in an outgoing request. Outside a trace it leaves the headers alone.
pub fn propagate(headers: &mut HeaderMap) {
    if let Some(active) = current() {
        active.context.write(headers);
    }
}

fn current() -> Option<Active> {
    CURRENT.try_with(Option::clone).ok().flatten()
}

fn trace_id(context: SpanContext) -> Bytes {
    Bytes::copy_from_slice(&context.trace_id.to_be_bytes())
}

fn span_id(context: SpanContext) -> Bytes {
    Bytes::copy_from_slice(&context.span_id.to_be_bytes())
}

fn text_attribute(key: &str, value: &str) -> otlp::KeyValue {
    attribute(key, Value::StringValue(bounded(value)))
}

fn attribute(key: &str, value: Value) -> otlp::KeyValue {
    otlp::KeyValue { key: key.to_owned(), value: Some(otlp::AnyValue { value: Some(value) }) }
}

fn failure(message: &str) -> SpanStatus {
    SpanStatus { message: bounded(message), code: StatusCode::Error.into() }
}

fn bounded(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

fn unix_nanos(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLED: SpanContext = SpanContext { trace_id: 7, span_id: 8, is_sampled: true };

    fn tracer(rate_per_million: u32) -> (Tracer, mpsc::Receiver<otlp::Span>) {
        let (queue, ended) = mpsc::channel(2);
        (Tracer { queue: Arc::new(queue), rate_per_million }, ended)
    }

    fn request(tracer: &Tracer, caller: Caller) -> Span {
        tracer.request(Some(caller), UNIX_EPOCH, || "GET".to_owned())
    }

    #[test]
    fn only_a_trusted_caller_decides_the_sampling() {
        let (never, _) = tracer(0);
        let (always, _) = tracer(MILLION);

        assert!(request(&never, Caller::Trusted(SAMPLED)).is_sampled());
        assert!(!request(&never, Caller::Untrusted(SAMPLED)).is_sampled());
        assert!(!request(&always, Caller::Trusted(SpanContext { is_sampled: false, ..SAMPLED })).is_sampled());
    }

    #[test]
    fn an_untrusted_caller_is_linked_from_a_new_trace() {
        let (tracer, mut ended) = tracer(MILLION);

        request(&tracer, Caller::Untrusted(SAMPLED)).end(None::<&str>);

        let span = ended.try_recv().unwrap();
        assert_eq!(span.links, [otlp::Link { trace_id: trace_id(SAMPLED), span_id: span_id(SAMPLED) }]);
        assert!(span.trace_id != trace_id(SAMPLED) && span.parent_span_id.is_empty() && span.status.is_none());
    }

    #[tokio::test]
    async fn a_child_belongs_to_the_current_span_and_is_cancelled_if_it_is_dropped() {
        let (tracer, mut ended) = tracer(0);
        let parent = request(&tracer, Caller::Trusted(SAMPLED));

        parent.scope(async { drop(child(SpanKind::Client, "inside")) }).await;
        drop(child(SpanKind::Client, "outside"));
        parent.end(Some("é".repeat(TEXT_BYTES_MAX)));

        let inside = ended.try_recv().unwrap();
        let parent = ended.try_recv().unwrap();
        assert_eq!((&inside.trace_id, &inside.parent_span_id), (&trace_id(SAMPLED), &parent.span_id));
        assert_eq!(inside.status, Some(failure("cancelled")));
        assert_eq!(parent.status.unwrap().message.len(), TEXT_BYTES_MAX);
    }

    #[test]
    fn spans_beyond_the_queue_are_lost_and_wait_for_nothing() {
        let (tracer, ended) = tracer(MILLION);

        for _ in 0..10 {
            drop(tracer.span(SpanKind::Internal, String::new));
        }

        assert_eq!(ended.len(), 2);
    }
}
