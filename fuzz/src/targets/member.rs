//! A whole member, without its ports: every call of every service, everything of the HTTP side, and what anybody may ask on the peer
//! port.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use axum::{Router, body::Body};
use http::{HeaderName, HeaderValue, Method, Request, Uri, header, request::Builder as RequestBuilder};
use http_body_util::BodyExt;
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tower::ServiceExt;
use xebec_proto::xebec::peer::v1::{EnrollRequest, GreetRequest};
use xebec_store::{
    Flags,
    fuzzing::{front, gateway_paths, lone_member, read_flags, stop},
};
use xebec_store_raft::{Member, PeerService, cluster_id, member_id};

use super::{Target, join, outcome, scratch_dir};
use xebec_store_rng::SeededRng;

use crate::{
    generate,
    input::{Input, Part},
};

/// Kinds of parts, above which the number of the method counts; that of the gateway's path for plain HTTP.
const MESSAGE: u16 = 0;
const RAW_FRAMES: u16 = 1;
const HTTP: u16 = 2;
const HEADERS: u16 = 3;
const KINDS: u16 = 4;
/// Calls after which a member with a fresh directory takes over.
const CALLS_PER_MEMBER: usize = 4_000;
/// How long the answer to a call is waited for; streams and waiting calls are hung up on.
const PATIENCE: Duration = Duration::from_millis(2_000);
const STREAM_PATIENCE: Duration = Duration::from_millis(3);
/// Bytes of an answer that are read.
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// A member keeps caches.
const MEMBER_ALLOCATION_BYTES_MAX: usize = 512 << 20;
const SEQUENCES: usize = 40;
/// Services of others, and those that answer members of the cluster only: `peer` has what they read.
const LEFT_OUT: [&str; 3] = ["runtime.v1", "xebec.peer.v1.Raft", "xebec.peer.v1.Leader"];
/// Requests beside the gateway's. In an input they stand on the first line, before the body.
const ENDPOINTS: [&str; 9] = [
    "GET /health?exclude=NOSPACE&exclude=CORRUPT&serializable=true",
    "GET /livez?verbose",
    "GET /readyz?exclude=linearizable_read&verbose=1",
    "GET /readyz/data_corruption",
    "GET /metrics",
    "GET /version",
    "GET /debug/vars",
    "OPTIONS /v3/watch",
    "GET /v3/watch?method=POST",
];

/// The services, and the member that answers now.
pub struct Calls {
    flags: Flags,
    methods: Vec<MethodDescriptor>,
    /// The gateway's paths.
    paths: Vec<(String, MethodDescriptor)>,
    runtime: Runtime,
    now: Option<Running>,
    calls: usize,
}

struct Running {
    member: Member,
    router: Router,
    _dir: TempDir,
}

impl Calls {
    pub fn new() -> Result<Self> {
        let words =
            ["--heartbeat-interval=10", "--election-timeout=60", "--bcrypt-cost=4", "--max-request-bytes=65536"];
        let flags = read_flags(&words.map(str::to_owned)).map_err(|error| anyhow!(error))?;

        let pool = generate::pool();
        let services =
            pool.services().filter(|service| !LEFT_OUT.iter().any(|other| service.full_name().starts_with(other)));
        let methods: Vec<MethodDescriptor> =
            services.flat_map(|service| service.methods().collect::<Vec<_>>()).collect();

        let path = |(path, name): (String, String)| {
            let method = methods.iter().find(|method| method.full_name() == name);
            method.map(|method| (path, method.clone())).with_context(|| format!("there is no {name}"))
        };
        let paths = gateway_paths().map(path).collect::<Result<_>>()?;

        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Self { flags, methods, paths, runtime, now: None, calls: 0 })
    }

    fn start(&self) -> Result<Running> {
        let dir = scratch_dir()?;
        self.runtime.block_on(async {
            let member = lone_member(&self.flags, dir.path().join("data")).await?;
            let clients = front(&member, &self.flags)?;
            let router = PeerService::routes(&member).into_axum_router().fallback_service(clients);
            Ok(Running { member, router, _dir: dir })
        })
    }

    /// Handshake requests with the right cluster and member IDs, which no generated message has.
    fn of_newcomers(&self) -> impl Iterator<Item = Input> {
        let member = member_id(&self.flags.initial_advertise_peer_urls, &self.flags.initial_cluster_token);
        let cluster = cluster_id(&[member]);
        let requests = [
            ("Greet", GreetRequest { cluster, member, incarnation: 1 }.encode_to_vec()),
            ("Enroll", EnrollRequest { cluster, member, incarnation: 1 }.encode_to_vec()),
        ];
        requests.into_iter().filter_map(move |(name, bytes)| {
            let (number, _) = (0u16..).zip(&self.methods).find(|(_, method)| method.name() == name)?;
            Some(Input::one(number * KINDS + MESSAGE, bytes))
        })
    }

    /// The member's router. The member is replaced when it has stopped or served [`CALLS_PER_MEMBER`] requests.
    fn router(&mut self) -> Router {
        let is_worn = self.now.as_ref().is_some_and(|now| now.member.stopped().is_cancelled());
        if (is_worn || self.calls >= CALLS_PER_MEMBER)
            && let Some(old) = self.now.take()
        {
            self.runtime.block_on(stop(old.member));
        }

        if self.now.is_none() {
            self.calls = 0;
            self.now = Some(self.start().expect("a member starts in an empty directory"));
        }

        self.calls += 1;
        self.now.as_ref().map(|now| now.router.clone()).expect("it was just started")
    }

    /// The request that a part describes, and whether its response may block indefinitely.
    fn request(&self, part: &Part, headers: &[(HeaderName, HeaderValue)]) -> (Request<Body>, bool) {
        let number = usize::from(part.kind / KINDS);
        let (request, body, method) = match part.kind % KINDS {
            HTTP => self.http(number, &part.bytes),
            kind => {
                let method = &self.methods[number % self.methods.len()];
                let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
                let body = if kind == RAW_FRAMES { part.bytes.clone() } else { frame(&part.bytes) };
                (Request::post(path).header(header::CONTENT_TYPE, "application/grpc"), body, Some(method))
            }
        };

        let mut request = request.header(header::TE, "trailers").header(header::HOST, "localhost");
        for (name, value) in headers {
            request = request.header(name, value);
        }

        let waits = method.is_some_and(|method| {
            let name = method.name();
            method.is_server_streaming() || ["Campaign", "Lock", "Observe", "Watch", "LeaseKeepAlive"].contains(&name)
        });
        (request.body(Body::from(body)).expect("paths are paths, and headers headers"), waits)
    }

    /// A call through the gateway; by the number behind its last path, whatever the first line asks for.
    fn http(&self, number: usize, bytes: &[u8]) -> (RequestBuilder, Vec<u8>, Option<&MethodDescriptor>) {
        if let Some((path, method)) = self.paths.get(number % (self.paths.len() + 1)) {
            let request = Request::post(path).header(header::CONTENT_TYPE, "application/json");
            return (request, bytes.to_vec(), Some(method));
        }
        let (line, body) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n').unwrap_or(bytes.len()));
        let (verb, target) = line.split_at(line.iter().position(|byte| *byte == b' ').unwrap_or(0));
        let verb = Method::from_bytes(verb).unwrap_or(Method::GET);
        let target = Uri::try_from(target.trim_ascii_start()).unwrap_or_default();
        (Request::builder().method(verb).uri(target), body.to_vec(), None)
    }
}

/// gRPC's frame: not compressed, the length, the message.
fn frame(message: &[u8]) -> Vec<u8> {
    let mut framed = vec![0];
    framed.extend_from_slice(&(message.len() as u32).to_be_bytes());
    framed.extend_from_slice(message);
    framed
}

/// `name: value`, a line each; what is no header is left out.
fn headers_of(bytes: &[u8]) -> Vec<(HeaderName, HeaderValue)> {
    let header = |line: &[u8]| {
        let at = line.iter().position(|byte| *byte == b':')?;
        let value = line[at + 1..].trim_ascii();
        Some((HeaderName::from_bytes(&line[..at]).ok()?, HeaderValue::from_bytes(value).ok()?))
    };
    bytes.split(|byte| *byte == b'\n').filter_map(header).collect()
}

/// Sends a request and reads the answer as far as it comes.
async fn call(router: Router, request: Request<Body>, patience: Duration) -> u64 {
    let answered = tokio::time::timeout(patience, async {
        let response = match router.oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        };

        let mut told = format!("{:?} {:?}", response.status(), response.headers().get("grpc-message"));
        let mut body = response.into_body();
        let mut read = 0;
        while read < ANSWER_BYTES_MAX
            && let Some(Ok(frame)) = body.frame().await
        {
            read += frame.data_ref().map_or(0, bytes::Bytes::len);
            if let Some(trailers) = frame.trailers_ref() {
                told.push_str(&format!("{:?}", trailers.get("grpc-message")));
            }
        }
        outcome(&told.replace("None", ""))
    });
    answered.await.unwrap_or(7)
}

fn json(descriptor: &MessageDescriptor, bytes: &[u8]) -> Option<Vec<u8>> {
    let message = DynamicMessage::decode(descriptor.clone(), bytes).ok()?;
    // Good enough as text to begin with: field names and simple values.
    let fields: Vec<String> = message
        .fields()
        .map(|(field, value)| match value {
            prost_reflect::Value::Bool(it) => format!("\"{}\":{it}", field.json_name()),
            prost_reflect::Value::I64(it) => format!("\"{}\":\"{it}\"", field.json_name()),
            prost_reflect::Value::Bytes(_) => format!("\"{}\":\"YQ==\"", field.json_name()),
            prost_reflect::Value::String(it) => format!("\"{}\":{it:?}", field.json_name()),
            _ => format!("\"{}\":{{}}", field.json_name()),
        })
        .collect();
    Some(format!("{{{}}}", fields.join(",")).into_bytes())
}

impl Target for Calls {
    fn seeds(&self) -> Result<Vec<Input>> {
        let mut rng = SeededRng::new(2);
        let mut seeds = Vec::new();
        for (number, method) in (0..).zip(&self.methods) {
            let number: u16 = number * KINDS;
            for _ in 0..4 {
                let bytes = generate::message(&method.input(), &mut rng);
                seeds.push(Input::one(number + RAW_FRAMES, frame(&bytes)));
                seeds.push(Input::one(number + MESSAGE, bytes));
            }
        }

        for (number, (_, method)) in (0..).zip(&self.paths) {
            let number: u16 = number * KINDS;
            for _ in 0..4 {
                let bytes = generate::message(&method.input(), &mut rng);
                seeds.push(Input::one(number + HTTP, json(&method.input(), &bytes).context("no message")?));
            }
        }

        let behind = self.paths.len() as u16 * KINDS;
        seeds.extend(ENDPOINTS.map(|endpoint| Input::one(behind + HTTP, endpoint)));
        seeds.extend(self.of_newcomers());

        for _ in 0..SEQUENCES {
            let mut parts =
                vec![Part::new(HEADERS, *b"hasleader: true\nauthorization: a.1\ntoken: x\ngrpc-timeout: 5m")];
            parts.extend((0..5).map(|_| rng.pick(&seeds).parts[0].clone()));
            seeds.push(Input { parts });
        }
        Ok(seeds)
    }

    fn run(&mut self, input: &Input) -> u64 {
        let mut headers = Vec::new();
        let mut told = 0;
        for part in &input.parts {
            if part.kind % KINDS == HEADERS {
                headers = headers_of(&part.bytes);
                continue;
            }

            let router = self.router();
            let (request, is_stream) = self.request(part, &headers);
            let patience = if is_stream { STREAM_PATIENCE } else { PATIENCE };
            told = join(told, self.runtime.block_on(call(router, request, patience)));
        }
        told
    }

    fn allocation_bytes_max(&self) -> usize {
        MEMBER_ALLOCATION_BYTES_MAX
    }

    fn words(&self) -> &'static [&'static [u8]] {
        &[
            b"{",
            b"}",
            b"[",
            b"]",
            b"\"",
            b":",
            b",",
            b"null",
            b"true",
            b"1e400",
            b"-9223372036854775808",
            b"\\ud800",
            b"\"key\":\"YQ==\"",
            b"\"requestPut\":{\"key\":\"YQ==\"}",
            b"\"success\":[",
            b"\"create_request\":{",
            b"\xff",
            b"grpc-encoding: gzip\n",
            b"grpc-timeout: 99999999999H\n",
            b"content-encoding: gzip\n",
            b"token: \xff\n",
        ]
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        if let Some(now) = self.now.take() {
            self.runtime.block_on(stop(now.member));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many calls of a method have begun, as `/metrics` says.
    fn begun(metrics: &str, method: &MethodDescriptor) -> usize {
        let service = method.parent_service().full_name().to_owned();
        let name = method.name();
        let sample = format!("grpc_server_started_total{{grpc_method=\"{name}\",grpc_service=\"{service}\",");
        let line = metrics.lines().find(|line| line.starts_with(&sample)).unwrap();
        line.rsplit(' ').next().unwrap().parse().unwrap()
    }

    #[test]
    fn every_path_of_the_gateway_is_reached_and_calls_its_method() {
        let mut calls = Calls::new().unwrap();
        for number in 0..calls.paths.len() as u16 {
            calls.run(&Input::one(number * KINDS + HTTP, *b"{}"));
        }
        let router = calls.router();
        let part = Part::new(calls.paths.len() as u16 * KINDS + HTTP, *b"GET /metrics");
        let (request, _) = calls.request(&part, &[]);
        let body = calls.runtime.block_on(async { router.oneshot(request).await.unwrap().into_body().collect().await });
        let metrics = String::from_utf8(body.unwrap().to_bytes().into()).unwrap();
        for (path, method) in &calls.paths {
            let paths = calls.paths.iter().filter(|(_, other)| other.full_name() == method.full_name()).count();
            assert!(begun(&metrics, method) >= paths, "{path} does not call {}", method.full_name());
        }
    }

    #[test]
    fn newcomers_are_answered_on_the_peer_port() {
        let mut calls = Calls::new().unwrap();
        let asked: Vec<Input> = calls.of_newcomers().collect();
        assert_eq!(asked.len(), 2);
        for input in asked {
            let router = calls.router();
            let (request, _) = calls.request(&input.parts[0], &[]);
            let response = calls.runtime.block_on(router.oneshot(request)).unwrap();
            // Of a refusal it stands here, and not behind a message.
            assert_eq!(response.headers().get("grpc-status"), None, "{input:?}");
        }
    }
}
