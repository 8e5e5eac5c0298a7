//! The list and watch requests of one collection, in JSON or protobuf.
//!
//! Objects leave this module undecoded ([`Raw`]), so that it is compiled once and not for each of some thirty kinds.

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::api::{ListParams, WatchParams};
use kube::client::Body;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::time::Duration;
use xebec_api::{
    codec::{self, CONTENT_TYPE_PROTOBUF, envelope::list_items},
    endpoint_differences,
};

use crate::cache::LIST_PAGE_OBJECTS;

/// The Accept header of a client that prefers protobuf.
pub(crate) const PROTOBUF_OR_JSON: &str = "application/vnd.kubernetes.protobuf,application/json";
/// The Accept headers of a list and of a watch that need only metadata. An aggregated server may send whole objects.
const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";
/// Longest life of a watch, and twice the shortest: as a kubelet's watch of a ConfigMap, of which a node has dozens.
const LIFETIME_MAX: Duration = Duration::from_hours(1);
/// Time without an event or a bookmark after which a watch is resumed with a new request. Servers send a bookmark every minute.
const SILENCE_MAX: Duration = Duration::from_mins(5);
/// Far above any object that a store accepts, even in JSON with every byte escaped.
const EVENT_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The length before each protobuf event.
const PREFIX_BYTES: usize = 4;

/// Why a list or a watch failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{message} ({code})")]
    Status { code: u16, message: String },
    #[error(transparent)]
    Transport(#[from] kube::Error),
    #[error("invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("invalid protobuf: {0}")]
    Protobuf(#[from] codec::Error),
    #[error("{0}")]
    Protocol(&'static str),
}

impl Error {
    /// Whether a watch from the same resourceVersion would fail again.
    pub(crate) fn needs_list(&self) -> bool {
        match self {
            Self::Status { code, .. } => *code == 410,
            Self::Transport(_) => false,
            Self::Json(_) | Self::Protobuf(_) | Self::Protocol(_) => true,
        }
    }

    /// The error that a `Status` in either encoding reports. Load balancers send other text.
    fn of_status(body: &[u8], http_code: u16) -> Self {
        let status = codec::decode_any(body).unwrap_or_default();
        let code = status["code"].as_u64().and_then(|code| u16::try_from(code).ok());
        let message = status["message"].as_str().unwrap_or("the response is no Status");
        Self::Status { code: code.unwrap_or(http_code), message: message.to_owned() }
    }
}

/// An undecoded object of any kind.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Raw {
    pub(crate) resource_version: String,
    /// An envelope, or JSON with `null` in place of `managedFields`, which no reader wants and which
    /// are half of many objects.
    pub(crate) encoded: Vec<u8>,
}

impl Raw {
    fn of_protobuf(encoded: Vec<u8>) -> Result<Self, Error> {
        let version = codec::decode_at(&encoded, &["metadata", "resourceVersion"])?;
        Ok(Self { resource_version: version.as_str().unwrap_or_default().to_owned(), encoded })
    }

    fn of_json(text: &str) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Object<'a> {
            #[serde(borrow)]
            metadata: Metadata<'a>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Metadata<'a> {
            resource_version: Option<String>,
            #[serde(borrow)]
            managed_fields: Option<&'a RawValue>,
        }

        let Object { metadata } = serde_json::from_str(text)?;
        let json = match metadata.managed_fields.map(RawValue::get) {
            Some(fields) => {
                let start = fields.as_ptr().addr() - text.as_ptr().addr();
                [&text[..start], "null", &text[start + fields.len()..]].concat()
            }
            None => text.to_owned(),
        };
        Ok(Self { resource_version: metadata.resource_version.unwrap_or_default(), encoded: json.into_bytes() })
    }
}

/// What an event means to a cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventType {
    AddedOrModified,
    /// A modification, as the difference to the version before.
    Difference,
    Deleted,
    Bookmark,
}

impl EventType {
    /// An ERROR event is the error that its `object` reports.
    fn parse(name: &str, object: &[u8]) -> Result<Self, Error> {
        match name {
            "ADDED" | "MODIFIED" => Ok(Self::AddedOrModified),
            endpoint_differences::EVENT_TYPE => Ok(Self::Difference),
            "DELETED" => Ok(Self::Deleted),
            "BOOKMARK" => Ok(Self::Bookmark),
            "ERROR" => Err(Error::of_status(object, 500)),
            _ => Err(Error::Protocol("a watch event has an unknown type")),
        }
    }
}

/// What a server is asked to send.
#[derive(Clone, Copy)]
pub(crate) enum Format {
    Json,
    /// JSON where the server has no protobuf.
    Protobuf,
    Metadata,
}

/// One collection.
pub(crate) struct ListWatch {
    pub(crate) client: kube::Client,
    pub(crate) url: kube::core::Request,
    pub(crate) label_selector: Option<String>,
    pub(crate) field_selector: Option<String>,
    pub(crate) format: Format,
    /// The format of differences that its watches accept.
    pub(crate) differences: Option<&'static str>,
}

impl ListWatch {
    /// One page of a consistent list.
    pub(crate) async fn list(&self, continue_token: Option<String>) -> Result<(Vec<Raw>, ListMeta), Error> {
        self.page(LIST_PAGE_OBJECTS, continue_token).await
    }

    /// The store's revision; `None` if the server's versions are not numbers.
    pub(crate) async fn revision(&self) -> Result<Option<u64>, Error> {
        let (_, metadata) = self.page(1, None).await?;
        Ok(metadata.resource_version.and_then(|version| version.parse().ok()))
    }

    async fn page(&self, objects_max: u32, continue_token: Option<String>) -> Result<(Vec<Raw>, ListMeta), Error> {
        #[derive(Deserialize)]
        struct Page<'a> {
            metadata: ListMeta,
            #[serde(borrow)]
            items: Option<Vec<&'a RawValue>>,
        }

        let params = ListParams {
            label_selector: self.label_selector.clone(),
            field_selector: self.field_selector.clone(),
            limit: Some(objects_max),
            continue_token,
            ..ListParams::default()
        };
        let response = self.send(self.url.list(&params).map_err(kube::Error::BuildRequest)?, METADATA_LIST).await?;
        let is_protobuf = is_protobuf(&response);
        let body = response.into_body().collect_bytes().await?;
        if is_protobuf {
            let items = list_items(&body)?.into_iter().map(Raw::of_protobuf);
            let metadata = serde_json::from_value(codec::decode_at(&body, &["metadata"])?)?;
            return Ok((items.collect::<Result<_, _>>()?, metadata));
        }

        let page: Page<'_> = serde_json::from_slice(&body)?;
        let items = page.items.into_iter().flatten().map(|item| Raw::of_json(item.get()));
        Ok((items.collect::<Result<_, _>>()?, page.metadata))
    }

    /// The events after `resource_version`.
    pub(crate) async fn watch(&self, resource_version: &str) -> Result<Watch, Error> {
        self.watch_for(resource_version, watch_timeout_seconds()).await
    }

    pub(crate) async fn watch_for(&self, resource_version: &str, timeout_seconds: u32) -> Result<Watch, Error> {
        let params = WatchParams {
            label_selector: self.label_selector.clone(),
            field_selector: self.field_selector.clone(),
            timeout: Some(timeout_seconds),
            ..WatchParams::default()
        };
        let mut request = self.url.watch(&params, resource_version).map_err(kube::Error::BuildRequest)?;
        if let Some(format) = self.differences {
            request.headers_mut().insert(endpoint_differences::HEADER, HeaderValue::from_static(format));
        }
        let response = self.send(request, METADATA).await?;

        let decoder = EventDecoder { is_protobuf: is_protobuf(&response), ..EventDecoder::default() };
        Ok(Watch { body: response.into_body(), decoder })
    }

    async fn send(&self, mut request: Request<Vec<u8>>, as_metadata: &'static str) -> Result<Response<Body>, Error> {
        let accept = match self.format {
            Format::Json => None,
            Format::Protobuf => Some(PROTOBUF_OR_JSON),
            Format::Metadata => Some(as_metadata),
        };
        if let Some(accept) = accept {
            request.headers_mut().insert(ACCEPT, HeaderValue::from_static(accept));
        }

        let response = self.client.send(request.map(Body::from)).await?;
        let code = response.status();
        if !code.is_success() {
            return Err(Error::of_status(&response.into_body().collect_bytes().await?, code.as_u16()));
        }
        Ok(response)
    }
}

/// The `timeoutSeconds` of a new watch. It is random, so that the watches that a failover has moved do not all end together.
pub fn watch_timeout_seconds() -> u32 {
    u32::try_from(crate::jitter(LIFETIME_MAX, 0.5).as_secs()).expect("it is at most an hour")
}

fn is_protobuf(response: &Response<Body>) -> bool {
    let content_type = response.headers().get(CONTENT_TYPE);
    content_type.is_some_and(|content_type| content_type.as_bytes().starts_with(CONTENT_TYPE_PROTOBUF.as_bytes()))
}

/// A running watch.
pub(crate) struct Watch {
    body: Body,
    decoder: EventDecoder,
}

impl Watch {
    /// The next event; `None` when the watch is over, and can be resumed.
    pub(crate) async fn next(&mut self) -> Result<Option<(EventType, Raw)>, Error> {
        loop {
            if let Some(event) = self.decoder.next()? {
                return Ok(Some(event));
            }

            let Ok(Some(frame)) = tokio::time::timeout(SILENCE_MAX, self.body.frame()).await else { return Ok(None) };
            if let Some(data) = frame?.data_ref() {
                self.decoder.received.extend_from_slice(data);
            }
        }
    }
}

/// Splits a watch's bytes into events: lines of JSON, or protobuf with a length in front.
#[derive(Default)]
struct EventDecoder {
    is_protobuf: bool,
    received: BytesMut,
    /// Received bytes that are known to hold no line break.
    searched: usize,
}

impl EventDecoder {
    fn next(&mut self) -> Result<Option<(EventType, Raw)>, Error> {
        #[derive(Deserialize)]
        struct JsonEvent<'a> {
            r#type: &'a str,
            #[serde(borrow)]
            object: &'a RawValue,
        }

        let Some(frame) = self.next_frame() else {
            let is_too_large = self.received.len() > EVENT_BYTES_MAX;
            return if is_too_large { Err(Error::Protocol("a watch event is too large")) } else { Ok(None) };
        };

        if self.is_protobuf {
            let (name, envelope) = codec::decode_watch_event(&frame)?;
            return Ok(Some((EventType::parse(name, envelope)?, Raw::of_protobuf(envelope.to_vec())?)));
        }

        let event: JsonEvent<'_> = serde_json::from_slice(&frame)?;
        let object = event.object.get();
        Ok(Some((EventType::parse(event.r#type, object.as_bytes())?, Raw::of_json(object)?)))
    }

    fn next_frame(&mut self) -> Option<Bytes> {
        if self.is_protobuf {
            let (prefix, rest) = self.received.split_first_chunk::<PREFIX_BYTES>()?;
            let length = usize::try_from(u32::from_be_bytes(*prefix)).ok().filter(|length| *length <= rest.len())?;
            self.received.advance(PREFIX_BYTES);
            return Some(self.received.split_to(length).freeze());
        }

        let start = std::mem::replace(&mut self.searched, self.received.len());
        let end = start + self.received[start..].iter().position(|byte| *byte == b'\n')?;
        self.searched = 0;
        Some(self.received.split_to(end + 1).freeze())
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, convert::Infallible};

    use super::*;
    use futures::{StreamExt as _, stream};
    use http_body_util::StreamBody;
    use hyper::body::Frame;
    use serde_json::{Value, json};
    use tokio::{sync::mpsc, time::Instant};
    use tokio_stream::wrappers::IntervalStream;
    use xebec_api::meta;

    fn encode(is_protobuf: bool, name: &str, object: &Value) -> Vec<u8> {
        if !is_protobuf {
            return format!("{}\n", json!({"type": name, "object": object})).into_bytes();
        }
        let event =
            codec::encode_watch_event(name, &codec::encode_envelope(&meta::gvk(object).unwrap(), object).unwrap());
        [&u32::try_from(event.len()).unwrap().to_be_bytes()[..], &event].concat()
    }

    /// Pods, whose watches get one bookmark a minute for this many minutes and then stay silent; and the watches' queries.
    fn pods_with_bookmarks(minutes: usize) -> (ListWatch, mpsc::UnboundedReceiver<String>) {
        let (asked, queries) = mpsc::unbounded_channel();
        let server = tower::service_fn(move |request: Request<Body>| {
            asked.send(request.uri().query().unwrap().to_owned()).unwrap();

            let minute = Duration::from_mins(1);
            let ticks = IntervalStream::new(tokio::time::interval_at(Instant::now() + minute, minute));
            let bookmarks = ticks.take(minutes).map(|_| {
                let line = encode(false, "BOOKMARK", &json!({"metadata": {"resourceVersion": "7"}}));
                Ok::<_, Infallible>(Frame::data(Bytes::from(line)))
            });
            std::future::ready(Ok::<_, Infallible>(Response::new(StreamBody::new(bookmarks.chain(stream::pending())))))
        });

        let pods = ListWatch {
            client: kube::Client::new(server, "default"),
            url: kube::core::Request::new("/api/v1/pods"),
            label_selector: None,
            field_selector: None,
            format: Format::Json,
            differences: None,
        };
        (pods, queries)
    }

    #[tokio::test]
    async fn watches_that_begin_together_end_apart_and_after_half_an_hour() {
        let (pods, mut queries) = pods_with_bookmarks(0);

        let mut timeouts = BTreeSet::new();
        for _ in 0..100 {
            pods.watch("1").await.unwrap();
            let query = queries.recv().await.unwrap();
            let seconds = query.split('&').find_map(|pair| pair.strip_prefix("timeoutSeconds="));
            timeouts.insert(seconds.unwrap().parse::<u32>().unwrap());
        }

        assert!(timeouts.len() > 50, "{timeouts:?}");
        assert!(timeouts.iter().all(|seconds| (1800..=3600).contains(seconds)), "{timeouts:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_lasts_while_it_gets_bookmarks_and_is_given_up_when_silent() {
        let (pods, _queries) = pods_with_bookmarks(20);
        let mut watch = pods.watch("1").await.unwrap();
        let begun = Instant::now();

        while watch.next().await.unwrap().is_some() {}
        assert_eq!(begun.elapsed(), Duration::from_mins(20) + SILENCE_MAX);
    }

    #[test]
    fn events_are_decoded_however_their_bytes_arrive() {
        let pod = json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "a", "resourceVersion": "7", "managedFields": [{"manager": "m"}]}});

        for (is_protobuf, chunk_bytes) in [(false, 1), (false, 1000), (true, 1), (true, 1000)] {
            let stream = ["ADDED", "DELETED", "BOOKMARK"].map(|name| encode(is_protobuf, name, &pod)).concat();
            let mut decoder = EventDecoder { is_protobuf, ..EventDecoder::default() };

            let mut types = Vec::new();
            for chunk in stream.chunks(chunk_bytes) {
                decoder.received.extend_from_slice(chunk);
                while let Some((event_type, raw)) = decoder.next().unwrap() {
                    let object = codec::decode_any(&raw.encoded).unwrap();
                    assert_eq!((meta::name(&object), raw.resource_version.as_str()), ("a", "7"));
                    assert_eq!(object["metadata"]["managedFields"].is_null(), !is_protobuf);
                    types.push(event_type);
                }
            }
            assert_eq!(types, [EventType::AddedOrModified, EventType::Deleted, EventType::Bookmark]);
        }
    }

    #[test]
    fn only_an_expired_watch_needs_a_list() {
        for (is_protobuf, code) in [(false, 410), (false, 503), (true, 410), (true, 503)] {
            let status = json!({"apiVersion": "v1", "kind": "Status", "code": code, "message": "why"});
            let mut decoder = EventDecoder { is_protobuf, ..EventDecoder::default() };
            decoder.received.extend_from_slice(&encode(is_protobuf, "ERROR", &status));

            let error = decoder.next().unwrap_err();
            assert_eq!((error.to_string(), error.needs_list()), (format!("why ({code})"), code == 410));
        }
    }
}
