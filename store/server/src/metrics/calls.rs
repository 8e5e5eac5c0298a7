//! RPC counters by method, as in grpc-ecosystem's interceptors, and request latencies.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use http::HeaderMap;
use prost_reflect::DescriptorPool;
use tonic::Code;

use super::{Metrics, Requests};
use crate::{
    client_versions::{CallsByVersion, ClientVersions},
    exposition::{CallDurations, Counter, Exposition},
};

/// Names of gRPC's codes by number, as grpc-ecosystem labels them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Calls of one method.
#[derive(Debug)]
pub(crate) struct Method {
    service: String,
    name: String,
    kind: &'static str,
    pub is_stream: bool,
    started: CallsByVersion,
    handled: [Counter; CODES.len()],
    took: CallDurations,
    requests: Option<Requests>,
    /// Messages of streams, in and out.
    pub received: Counter,
    pub sent: Counter,
}

impl Method {
    fn labels(&self) -> [(&str, &str); 3] {
        [("grpc_method", &self.name), ("grpc_service", &self.service), ("grpc_type", self.kind)]
    }

    /// As in grpc-ecosystem, a unary RPC counts one received and one sent message, even if it fails.
    fn received(&self) -> u64 {
        if self.is_stream { self.received.get() } else { self.started.total() }
    }

    fn sent(&self) -> u64 {
        if self.is_stream { self.sent.get() } else { self.handled.iter().map(Counter::get).sum() }
    }
}

/// Calls by method, for all methods that the descriptors know.
#[derive(Debug)]
pub(crate) struct Calls {
    methods: BTreeMap<String, Arc<Method>>,
    /// Read-only Txn requests.
    readonly_txns: Requests,
    versions: ClientVersions,
}

/// Protobuf packages that the client port serves.
const SERVED_PACKAGES: [&str; 5] = ["etcdserverpb", "v3lockpb", "v3electionpb", "grpc.health", "xebec.batch"];

impl Calls {
    pub fn new() -> Self {
        let pool = DescriptorPool::decode(xebec_proto::FILE_DESCRIPTOR_SET).unwrap_or_default();
        let methods = pool.services().filter(|service| {
            let name = service.full_name();
            SERVED_PACKAGES.iter().any(|package| name.starts_with(package))
        });

        let methods = methods.flat_map(|service| service.methods().collect::<Vec<_>>()).map(|method| {
            let service = method.parent_service().full_name().to_owned();
            let path = format!("/{service}/{}", method.name());
            let kind = match (method.is_client_streaming(), method.is_server_streaming()) {
                (false, false) => "unary",
                (true, false) => "client_stream",
                (false, true) => "server_stream",
                (true, true) => "bidi_stream",
            };
            let counted = Method {
                requests: Requests::of(&service, method.name()),
                service,
                name: method.name().to_owned(),
                kind,
                is_stream: kind != "unary",
                started: CallsByVersion::default(),
                handled: Default::default(),
                took: CallDurations::default(),
                received: Counter::default(),
                sent: Counter::default(),
            };
            (path, Arc::new(counted))
        });

        let readonly_txns = Requests::readonly_txns();
        Self { methods: methods.collect(), readonly_txns, versions: ClientVersions::default() }
    }

    /// Writes the grpc-ecosystem metrics, with latencies only under `--metrics=extensive` as in etcd, and etcd's own
    /// request metrics.
    pub fn expose(&self, exposition: &mut Exposition, with_durations: bool) {
        let help = "Total number of RPCs completed on the server, regardless of success or failure.";
        exposition.family("grpc_server_handled_total", "counter", help);
        for method in self.methods.values() {
            for (code, handled) in CODES.iter().zip(&method.handled) {
                let [name, service, kind] = method.labels();
                let labels = [("grpc_code", *code), name, service, kind];
                exposition.sample("grpc_server_handled_total", &labels, handled.get());
            }
        }

        let mut each = |name: &str, help: &str, count: fn(&Method) -> u64| {
            exposition.family(name, "counter", help);
            for method in self.methods.values() {
                exposition.sample(name, &method.labels(), count(method));
            }
        };
        let started = |method: &Method| method.started.total();
        each("grpc_server_started_total", "Total number of RPCs started on the server.", started);
        let help = "Total number of RPC stream messages received on the server.";
        each("grpc_server_msg_received_total", help, Method::received);
        let help = "Total number of gRPC stream messages sent by the server.";
        each("grpc_server_msg_sent_total", help, Method::sent);

        if with_durations {
            let help = "Histogram of response latency (seconds) of gRPC that had been application-level handled by the server.";
            exposition.family("grpc_server_handling_seconds", "histogram", help);
            for method in self.methods.values() {
                exposition.call_durations("grpc_server_handling_seconds", &method.labels(), &method.took);
            }
        }

        let requests = self.methods.values().filter_map(|method| method.requests.as_ref());
        Requests::expose(&requests.chain([&self.readonly_txns]).collect::<Vec<_>>(), exposition);
        self.versions.expose(self.methods.values().map(|method| (method.is_stream, &method.started)), exposition);
    }
}

/// One RPC. It counts as handled when it ends, and as cancelled if it is dropped before.
pub(crate) struct Call {
    metrics: Arc<Metrics>,
    pub method: Option<Arc<Method>>,
    begun: Instant,
    /// When a Range started reading.
    reads_since: Option<Instant>,
    /// Whether it is a transaction that only reads.
    is_readonly_txn: bool,
    is_answered: bool,
    code: Code,
    is_over: bool,
}

impl Call {
    /// Starts tracking an RPC with this path and these headers.
    pub fn begin(metrics: &Arc<Metrics>, path: &str, headers: &HeaderMap) -> Self {
        let method = metrics.calls.methods.get(path).cloned();
        if let Some(method) = &method {
            method.started.note(&metrics.calls.versions, headers);
        }
        Self {
            metrics: metrics.clone(),
            method,
            begun: Instant::now(),
            reads_since: None,
            is_readonly_txn: false,
            is_answered: false,
            code: Code::Cancelled,
            is_over: false,
        }
    }

    /// Marks that a Range has finished waiting and starts reading.
    pub fn begin_range(&mut self) {
        self.reads_since = Some(Instant::now());
    }

    /// Marks this Txn as read-only.
    pub fn begin_readonly_txn(&mut self) {
        self.is_readonly_txn = true;
    }

    /// Stops the latency timer when the response or error is ready. As in etcd and grpc-ecosystem, the client's read
    /// time is excluded.
    pub fn answered(&mut self) {
        self.is_answered = true;
        let now = Instant::now();
        let code = if self.is_over { self.code } else { Code::Ok };
        if let Some(since) = self.reads_since {
            self.metrics.note_range(code == Code::Ok, now - since);
        }
        let Some(method) = &self.method else { return };
        let took = now - self.begun;
        method.took.observe(took);
        let requests = match self.is_readonly_txn {
            true => Some(&self.metrics.calls.readonly_txns),
            false => method.requests.as_ref(),
        };
        if let Some(requests) = requests {
            requests.note(code, took);
        }
    }

    /// Counts sent bytes.
    pub fn sent(&self, bytes: usize) {
        self.metrics.answers.sent_bytes.inc_by(bytes as u64);
    }

    /// Records the final status.
    pub fn end(&mut self, code: Code) {
        (self.code, self.is_over) = (code, true);
    }

    /// Whether the final status was recorded.
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    /// Records the final status if these headers or trailers carry one.
    pub fn note(&mut self, headers: &HeaderMap) {
        if let Some(code) = headers.get("grpc-status") {
            self.end(Code::from_bytes(code.as_bytes()));
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.is_answered {
            // A stream, a rejection, or a cancelled request.
            self.is_over = true;
            self.answered();
        }
        if let Some(method) = &self.method {
            method.handled[self.code as usize].inc();
        }
    }
}
