//! Rewrites a proxied response's `Location` and HTML links, so that they lead back through the proxy.

use crate::http::{Body, Reply};
use bytes::Bytes;
use http::HeaderValue;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use xebec_apiserver_core::proxy_links::LinkRewriter;

/// Rewrites `reply`. A compressed page passes unchanged.
pub fn rewrite_links(mut reply: Reply, rewriter: LinkRewriter) -> Reply {
    let text = |name| reply.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let is_html =
        text(CONTENT_TYPE).split(';').next().is_some_and(|media| media.trim().eq_ignore_ascii_case("text/html"));
    let location = rewriter.url(text(LOCATION)).and_then(|url| HeaderValue::try_from(url).ok());
    if let Some(location) = location {
        reply.headers_mut().insert(LOCATION, location);
    }

    if !is_html || reply.headers().contains_key(CONTENT_ENCODING) {
        return reply;
    }

    reply.headers_mut().remove(CONTENT_LENGTH);
    reply.map(|body| {
        let frames =
            futures::stream::unfold(Some((body, rewriter)), |state: Option<(Body, LinkRewriter)>| async move {
                let (mut body, mut rewriter) = state?;
                let Some(frame) = body.frame().await else {
                    return Some((Ok(Frame::data(Bytes::from(rewriter.finish()))), None));
                };
                let frame = frame.map(|frame| frame.map_data(|data| Bytes::from(rewriter.feed(&data))));
                Some((frame, Some((body, rewriter))))
            });
        StreamBody::new(frames).boxed_unsync()
    })
}
