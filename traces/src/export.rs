//! Sends ended spans to the collector, one batch at a time. A batch that fails is counted and not sent again, so a collector that
//! is down costs one attempt for each batch, and the queue's memory.

use std::time::Duration;

use tokio::sync::mpsc;
use tonic::transport::Channel;
use xebec_metrics::Counter;
use xebec_proto::otlp::trace_service_client::TraceServiceClient;
use xebec_proto::otlp::{ExportTraceServiceRequest, InstrumentationScope, Resource, ResourceSpans, ScopeSpans, Span};

const BATCH_SPANS_MAX: usize = 512;
/// Time in which the next batch gathers, unless a full one waits.
const BATCH_PAUSE: Duration = Duration::from_millis(250);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) static DROPPED: Counter =
    Counter::new("xebec_trace_spans_dropped_total", "Sampled spans that did not reach the collector");

/// The sending end of a [`Tracer`](crate::Tracer).
pub struct Exporter {
    client: TraceServiceClient<Channel>,
    resource: Resource,
    ended: mpsc::Receiver<Span>,
}

impl Exporter {
    pub(crate) fn new(channel: Channel, resource: Resource, ended: mpsc::Receiver<Span>) -> Self {
        Self { client: TraceServiceClient::new(channel), resource, ended }
    }

    /// Runs until the tracer and all its spans are gone.
    pub async fn run(mut self) {
        let mut was_failing = false;
        loop {
            let mut spans = Vec::new();
            let count = self.ended.recv_many(&mut spans, BATCH_SPANS_MAX).await;
            if count == 0 {
                return;
            }

            let (lost, error) = match self.export(spans).await {
                Ok((rejected, why)) => (rejected.min(count), why),
                Err(status) => (count, status.message().to_owned()),
            };
            for _ in 0..lost {
                DROPPED.inc(&[("cause", "export_failed")]);
            }
            if lost > 0 && !was_failing {
                tracing::warn!(error, "failed to export spans");
            }
            was_failing = lost > 0;

            if was_failing || self.ended.len() < BATCH_SPANS_MAX {
                tokio::time::sleep(BATCH_PAUSE).await;
            }
        }
    }

    /// How many of the spans the collector has rejected, and why.
    async fn export(&mut self, spans: Vec<Span>) -> Result<(usize, String), tonic::Status> {
        let scope = Some(InstrumentationScope { name: "xebec".to_owned() });
        let of_resource =
            ResourceSpans { resource: Some(self.resource.clone()), scope_spans: vec![ScopeSpans { scope, spans }] };
        let call = self.client.export(ExportTraceServiceRequest { resource_spans: vec![of_resource] });

        let response = tokio::time::timeout(EXPORT_TIMEOUT, call).await;
        let response = response.map_err(|_| tonic::Status::deadline_exceeded("the collector did not respond"))??;
        let partial = response.into_inner().partial_success.unwrap_or_default();
        Ok((usize::try_from(partial.rejected_spans).unwrap_or(0), partial.error_message))
    }
}
