//! Large response bodies, encoded only as fast as the client reads them.
//!
//! An unread response holds one chunk and references to cached objects, never a copy of the collection. After
//! [`STALL_TIMEOUT`] it fails and releases those too, since they keep replaced objects alive.
//!
//! Encoding is most of a list's work, so it is [charged](Charge) to the request's seat and to its user's share of the CPUs.

use super::charge::Charge;
use super::reply::{Body, GZIP_BYTES_MIN, Reply, accepts_gzip, bytes_reply};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures::{Stream, StreamExt as _};
use http::header::{CONTENT_ENCODING, VARY};
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use std::io::{self, Write as _};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

/// Size at which a chunk is complete, in bytes. A piece of this size is sent as it is, without a copy.
const CHUNK_BYTES: usize = 64 * 1024;
/// Time a client may take to accept the next chunk.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a response may wait for its client in all, and keep its seat. It then goes on without one.
const SEATED_WAIT_MAX: Duration = Duration::from_secs(3);

/// Joins small pieces into chunks.
pub fn coalesce(pieces: impl Iterator<Item = Bytes>) -> impl Iterator<Item = Bytes> {
    let mut pieces = pieces.peekable();
    std::iter::from_fn(move || {
        // Measured first, so that the chunk is allocated once.
        let mut small = Vec::new();
        let mut bytes = 0;
        while let Some(piece) = pieces.next_if(|piece| bytes < CHUNK_BYTES && piece.len() < CHUNK_BYTES) {
            bytes += piece.len();
            small.push(piece);
        }
        if bytes == 0 { pieces.next() } else { Some(small.concat().into()) }
    })
}

/// Yields `chunks` on demand, and ends with an error if they are not taken in time.
///
/// A task owns them, because a body whose client does not read is not polled and could not notice the timeout.
pub fn paced(
    chunks: impl Iterator<Item = Bytes> + Send + 'static,
    charge: Charge,
) -> impl Stream<Item = io::Result<Bytes>> + Send {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(encode_on_demand(chunks, charge, sender));

    futures::stream::unfold(Some(receiver), async |receiver: Option<mpsc::Receiver<Option<Bytes>>>| {
        let mut receiver = receiver?;
        match receiver.recv().await {
            Some(chunk) => Some((Ok(chunk?), Some(receiver))),
            None => Some((Err(io::Error::other("the response was aborted before its end")), None)),
        }
    })
}

/// Sends `None` after the last chunk, and nothing more if the client stalls.
async fn encode_on_demand(
    mut chunks: impl Iterator<Item = Bytes>,
    charge: Charge,
    sender: mpsc::Sender<Option<Bytes>>,
) -> Option<()> {
    let mut seated_wait_left = SEATED_WAIT_MAX;
    loop {
        let began = Instant::now();
        let permit = match timeout(seated_wait_left, sender.reserve()).await {
            Ok(permit) => permit,
            Err(_) => {
                charge.release_seat();
                timeout_at(began + STALL_TIMEOUT, sender.reserve()).await.ok()?
            }
        };
        let permit = permit.ok()?;
        seated_wait_left = seated_wait_left.saturating_sub(began.elapsed());

        let chunk = charge.run(|| chunks.next()).await;
        let is_end = chunk.is_none();
        permit.send(chunk);
        if is_end {
            return Some(());
        }
    }
}

/// A body that an error aborts, so that the client does not take a part for the whole.
pub fn fallible_body(chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Body {
    StreamBody::new(chunks.map(|chunk| chunk.map(Frame::data).map_err(Into::into))).boxed_unsync()
}

/// A 200 with these pieces: in one buffer if they are small, otherwise streamed, and compressed if the client accepts gzip.
pub fn chunked_reply(
    headers: &HeaderMap,
    content_type: &str,
    pieces: impl Iterator<Item = Bytes> + Send + 'static,
) -> Reply {
    let mut chunks = coalesce(pieces);
    let mut first = Vec::new();
    let mut bytes = 0;
    while bytes < GZIP_BYTES_MIN {
        let Some(chunk) = chunks.next() else { return bytes_reply(StatusCode::OK, content_type, first.concat()) };
        bytes += chunk.len();
        first.push(chunk);
    }

    let chunks = first.into_iter().chain(chunks);
    let mut reply = bytes_reply(StatusCode::OK, content_type, Bytes::new());
    let charge = Charge::default();
    reply.extensions_mut().insert(charge.clone());
    if accepts_gzip(headers) {
        reply.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        reply.headers_mut().insert(VARY, HeaderValue::from_static("Accept-Encoding"));
        *reply.body_mut() = fallible_body(paced(gzip(chunks), charge));
    } else {
        *reply.body_mut() = fallible_body(paced(chunks, charge));
    }
    reply
}

fn gzip(chunks: impl Iterator<Item = Bytes>) -> impl Iterator<Item = Bytes> {
    const INFALLIBLE: &str = "writing to a Vec cannot fail";
    let mut slices = chunks.flat_map(|chunk| {
        (0..chunk.len()).step_by(CHUNK_BYTES).map(move |at| chunk.slice(at..chunk.len().min(at + CHUNK_BYTES)))
    });

    let mut encoder = Some(GzEncoder::new(Vec::new(), Compression::fast()));
    std::iter::from_fn(move || {
        let active = encoder.as_mut()?;
        for slice in slices.by_ref() {
            active.write_all(&slice).expect(INFALLIBLE);
            if !active.get_ref().is_empty() {
                return Some(Bytes::from(std::mem::take(active.get_mut())));
            }
        }
        Some(Bytes::from(encoder.take()?.finish().expect(INFALLIBLE)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read as _;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn small_pieces_are_joined_and_large_ones_are_not_copied() {
        let small = Bytes::from_static(b"ab");
        let large = Bytes::from(vec![0; CHUNK_BYTES]);
        let chunks: Vec<Bytes> = coalesce([small.clone(), small.clone(), large.clone(), small].into_iter()).collect();
        assert_eq!(chunks.iter().map(Bytes::len).collect::<Vec<_>>(), [4, CHUNK_BYTES, 2]);
        assert_eq!(chunks[1].as_ptr(), large.as_ptr());
    }

    #[test]
    fn compressed_chunks_are_one_gzip_stream() {
        let chunks: Vec<Bytes> = (0..3).map(|byte| Bytes::from(vec![byte; 100_000])).collect();
        let packed = gzip(chunks.clone().into_iter()).collect::<Vec<_>>().concat();
        let mut unpacked = Vec::new();
        flate2::read::GzDecoder::new(packed.as_slice()).read_to_end(&mut unpacked).unwrap();
        assert_eq!(unpacked, chunks.concat());
    }

    /// A large reply, and a signal of the moment at which its seat is released.
    fn seated_reply() -> (Reply, tokio::sync::oneshot::Receiver<()>) {
        let pieces = std::iter::repeat_n(Bytes::from(vec![0; CHUNK_BYTES]), 20);
        let mut reply = chunked_reply(&HeaderMap::new(), "application/json", pieces);

        let (seat, released) = tokio::sync::oneshot::channel();
        reply.extensions_mut().remove::<Charge>().unwrap().hold_seat(seat);
        (reply, released)
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_keeps_its_seat_until_it_is_encoded() {
        let (reply, mut released) = seated_reply();
        let mut body = reply.into_body();

        body.frame().await.unwrap().unwrap();
        assert!(futures::poll!(&mut released).is_pending());

        body.collect().await.unwrap();
        assert!(futures::poll!(&mut released).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_reader_loses_its_seat_and_still_gets_its_response() {
        let (reply, released) = seated_reply();
        let began = Instant::now();

        assert!(released.await.is_err());
        assert_eq!(began.elapsed().as_secs(), SEATED_WAIT_MAX.as_secs());
        assert_eq!(reply.into_body().collect().await.unwrap().to_bytes().len(), 20 * CHUNK_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_response_encodes_a_few_chunks_and_then_releases_its_source() {
        let encoded = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&encoded);
        let (held, released) = tokio::sync::oneshot::channel::<()>();
        let pieces = (0..10_000).map(move |_| {
            assert!(!held.is_closed());
            counter.fetch_add(1024, Ordering::Relaxed);
            Bytes::from(vec![0; 1024])
        });
        let reply = chunked_reply(&HeaderMap::new(), "application/json", pieces);
        assert!(released.await.is_err());
        assert!(encoded.load(Ordering::Relaxed) <= GZIP_BYTES_MIN + 2 * CHUNK_BYTES);
        assert!(reply.into_body().collect().await.is_err(), "a part must not look like the whole");
    }
}
