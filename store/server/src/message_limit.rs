//! Enforces the maximum request message size with grpc-go's error.
//!
//! tonic has such a limit but returns another code, so each message's length prefix is checked before tonic reads it.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use axum::body::{Body, Bytes};
use http_body::Frame;
use tonic::Status;

use crate::{exposition::Counter, messages::Messages};

/// The error for an oversized message.
pub(crate) fn too_large(bytes: usize, bytes_max: usize) -> Status {
    Status::resource_exhausted(format!("grpc: received message larger than max ({bytes} vs. {bytes_max})"))
}

/// A request body with a message size limit.
pub(crate) struct LimitedMessages {
    inner: Body,
    bytes_max: usize,
    messages: Messages,
    /// Counts the received bytes.
    received_bytes: Arc<Counter>,
}

impl LimitedMessages {
    pub fn around(inner: Body, bytes_max: usize, received_bytes: Arc<Counter>) -> Body {
        Body::new(Self { inner, bytes_max, messages: Messages::default(), received_bytes })
    }
}

impl http_body::Body for LimitedMessages {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.inner).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(data) = frame.data_ref()
        {
            self.received_bytes.inc_by(data.len() as u64);
            let longest = self.messages.begun_in(data).longest;
            let max = self.bytes_max;
            if longest > max {
                return Poll::Ready(Some(Err(axum::Error::new(too_large(longest, max)))));
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.inner.size_hint()
    }
}
