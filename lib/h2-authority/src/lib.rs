//! Rewrites an invalid HTTP/2 `:authority` before the HTTP/2 library sees it.
//!
//! etcd's own clients have sent whole URLs there (etcdctl 3.4, in `endpoint status --cluster` and similar) and lists of
//! endpoints (client 3.5.0, etcd-io/etcd issue 13192), and grpc-go sends the path of a unix socket.
//! Go servers ignore the value, but h2 resets such a stream before
//! any service sees it (RFC 3986, 3.2; hyperium/h2 issue 525).
//!
//! A client sends the same authority in all requests of a connection. If the first is valid, or the connection is not
//! HTTP/2, the rest passes through without inspection or copying.

#![forbid(unsafe_code)]

pub mod frames;
mod hpack;

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{BufMut as _, BytesMut};
use http::uri::Authority;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The HTTP/2 client preface (RFC 9113, 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Size of a frame header: length (three bytes), type, flags and stream ID (RFC 9113, 4.1).
const HEAD_BYTES: usize = 9;
const LENGTH_BYTES: usize = 3;
/// Largest frame payload that the server accepts, and so the most that is buffered (`SETTINGS_MAX_FRAME_SIZE`).
const PAYLOAD_BYTES_MAX: usize = 16_384;
/// The HEADERS frame type, and its flags that add bytes before the header block, with their sizes (RFC 9113, 6.2).
const HEADERS: u8 = 1;
const BEFORE_FIELDS: [(u8, usize); 2] = [(0x08, 1), (0x20, 5)];

/// A client connection whose reads have a valid `:authority`. Writes pass through.
pub struct Rewriting<S> {
    stream: S,
    /// `None` once no more rewriting is needed.
    rewriter: Option<AuthorityRewriter>,
}

impl<S> Rewriting<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, rewriter: Some(AuthorityRewriter::default()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Rewriting<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while let Some(rewriter) = &mut this.rewriter {
            if !rewriter.ready.is_empty() {
                into.put_slice(&rewriter.ready.split_to(rewriter.ready.len().min(into.remaining())));
                return Poll::Ready(Ok(()));
            }
            if rewriter.stage == Stage::Over {
                this.rewriter = None;
                break;
            }

            // The caller's buffer serves as scratch space: the bytes reach the caller through the rewriter.
            let before = into.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(cx, into))?;
            match &into.filled()[before..] {
                [] => rewriter.end(),
                received => rewriter.feed(received),
            }
            into.set_filled(before);
        }

        Pin::new(&mut this.stream).poll_read(cx, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Rewriting<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

/// The parser's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The connection may be HTTP/2.
    #[default]
    Preface,
    /// HTTP/2, before the first request.
    BeforeRequests,
    /// The first request was rewritten. Later ones refer to its table entry or repeat the literal.
    Rewriting,
    /// Pass-through.
    Over,
}

/// Transforms the client's bytes into the bytes that the server reads.
#[derive(Default)]
struct AuthorityRewriter {
    stage: Stage,
    /// An incomplete preface or frame, which the server could not process yet either.
    held: BytesMut,
    ready: BytesMut,
}

impl AuthorityRewriter {
    fn feed(&mut self, received: &[u8]) {
        self.held.extend_from_slice(received);
        if self.stage == Stage::Preface {
            if self.held.starts_with(PREFACE) {
                self.pass(PREFACE.len());
                self.stage = Stage::BeforeRequests;
            } else if !PREFACE.starts_with(&self.held) {
                self.stage = Stage::Over;
            }
        }

        while matches!(self.stage, Stage::BeforeRequests | Stage::Rewriting)
            && let [high, middle, low, kind, ..] = self.held[..]
        {
            let payload_bytes = u32::from_be_bytes([0, high, middle, low]) as usize;
            match HEAD_BYTES + payload_bytes {
                // The server will close the connection for this frame.
                _ if payload_bytes > PAYLOAD_BYTES_MAX => self.stage = Stage::Over,
                frame_bytes if frame_bytes > self.held.len() => break,
                frame_bytes if kind == HEADERS => self.pass_request(frame_bytes),
                frame_bytes => self.pass(frame_bytes),
            }
        }

        if self.stage == Stage::Over {
            self.end();
        }
    }

    /// Switches to pass-through and releases the buffered bytes.
    fn end(&mut self) {
        self.stage = Stage::Over;
        self.pass(self.held.len());
    }

    fn pass(&mut self, bytes: usize) {
        self.ready.extend_from_slice(&self.held.split_to(bytes));
    }

    fn pass_request(&mut self, frame_bytes: usize) {
        let frame = self.held.split_to(frame_bytes);
        let rewritten = rewrite(&frame);
        if self.stage == Stage::BeforeRequests {
            self.stage = if rewritten.is_some() { Stage::Rewriting } else { Stage::Over };
        }
        self.ready.extend_from_slice(rewritten.as_deref().unwrap_or(&frame));
    }
}

/// The HEADERS frame with an invalid authority replaced by a valid host name; `None` if it has no invalid authority
/// literal.
///
/// The replacement has the same length, because both ends evict HPACK table entries by size (RFC 7541, 4.4).
fn rewrite(frame: &[u8]) -> Option<Vec<u8>> {
    let flags = frame[LENGTH_BYTES + 1];
    let before: usize = BEFORE_FIELDS.iter().filter(|(flag, _)| flags & flag != 0).map(|(_, bytes)| bytes).sum();
    let hpack::Literal { place, text } = hpack::authority(frame, HEAD_BYTES + before)?;
    if text.is_empty() || Authority::try_from(&text[..]).is_ok() {
        return None;
    }

    let name: Vec<u8> = text.iter().map(|&byte| if byte.is_ascii_alphanumeric() { byte } else { b'-' }).collect();
    let mut rewritten = frame[..place.start].to_vec();
    hpack::put_literal(&mut rewritten, &name);
    rewritten.extend_from_slice(&frame[place.end..]);

    let payload_bytes = rewritten.len() - HEAD_BYTES;
    (&mut rewritten[..LENGTH_BYTES]).put_uint(payload_bytes as u64, LENGTH_BYTES);
    Some(rewritten)
}

/// The bytes that the server reads from a connection that sends these pieces and closes.
pub fn mend_authorities<'p>(pieces: impl IntoIterator<Item = &'p [u8]>) -> Vec<u8> {
    let mut rewriter = AuthorityRewriter::default();
    for piece in pieces {
        rewriter.feed(piece);
    }
    rewriter.end();
    rewriter.ready.into()
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, time::Duration};

    use http::{Request, Response};
    use hyper::{body::Incoming, server::conn::http2, service::service_fn};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, duplex},
        sync::mpsc,
        time::timeout,
    };

    use super::*;
    use crate::frames::{DATA, END_HEADERS, REQUEST, connection, frame};

    const PATIENCE: Duration = Duration::from_secs(60);
    const URL: &str = "http://127.0.0.1:2379";
    const URL_REWRITTEN: &str = "http---127-0-0-1-2379";

    /// A header block whose authority is added to the dynamic table.
    fn fields(authority: &str) -> Vec<u8> {
        let mut fields = [&REQUEST[..], &[0x41]].concat();
        hpack::put_literal(&mut fields, authority.as_bytes());
        fields
    }

    fn request(stream: u32, authority: &str) -> Vec<u8> {
        frame(HEADERS, END_HEADERS, stream, &fields(authority))
    }

    #[tokio::test]
    async fn h2_accepts_a_rewritten_request_and_later_references_to_it() {
        let endpoints = format!("#initially=[{}]", [URL; 8].join(";"));
        for authority in [URL, "/run/etcd.sock", &endpoints] {
            let as_before = frame(HEADERS, END_HEADERS, 3, &[&REQUEST[..], &[0xbe]].concat());
            let sent = connection(&[request(1, authority), as_before, request(5, authority)]);
            let (mut client, server) = duplex(4_096);
            client.write_all(&sent).await.unwrap();
            let (seen, mut hosts) = mpsc::channel(3);
            let service = service_fn(move |request: Request<Incoming>| {
                seen.try_send(request.uri().host().map(str::len)).unwrap();
                async { Ok::<_, Infallible>(Response::new(String::new())) }
            });
            let server = TokioIo::new(Rewriting::new(server));
            tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(server, service));
            for _ in 0..3 {
                let host_bytes = timeout(PATIENCE, hosts.recv()).await.expect("the request is not refused");
                assert_eq!(host_bytes.flatten(), Some(authority.len()), "{authority}");
            }
        }
    }

    #[test]
    fn only_authorities_change_however_the_stream_is_split() {
        let with = |authority| {
            // A message that looks like a request, and a request with padding and a priority.
            let message = frame(DATA, 0, 1, &request(7, URL));
            let padded = [&[2, 0, 0, 0, 0, 15][..], &fields(authority), &[0, 0]].concat();
            connection(&[request(1, authority), message, frame(HEADERS, END_HEADERS | 0x28, 3, &padded)])
        };
        let sent = with(URL);
        for piece_bytes in 1..=sent.len() {
            assert_eq!(mend_authorities(sent.chunks(piece_bytes)), with(URL_REWRITTEN), "pieces of {piece_bytes}");
        }
    }

    #[test]
    fn the_frame_length_is_updated_for_a_huffman_coded_authority() {
        // `https://www.example.com` (RFC 7541, C.6.1).
        let packed = b"\x41\x91\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3";
        let sent = connection(&[frame(HEADERS, END_HEADERS, 1, &[&REQUEST[..], packed].concat())]);
        assert_eq!(mend_authorities([&sent[..]]), connection(&[request(1, "https---www-example-com")]));
    }

    #[test]
    fn valid_and_oversized_input_is_not_buffered() {
        let too_long = connection(&[frame(DATA, 0, 1, &[0; PAYLOAD_BYTES_MAX + 1])]);
        let sound = connection(&[request(1, "[::1]:2379"), request(3, URL)]);
        for sent in [b"PUT / HTTP/1.0\r\n\r\n", &sound[..sound.len() - 1], &too_long[..100]] {
            let mut rewriter = AuthorityRewriter::default();
            rewriter.feed(sent);
            assert_eq!((rewriter.stage, &rewriter.ready[..]), (Stage::Over, sent));
        }
    }

    #[tokio::test]
    async fn a_truncated_connection_is_read_to_its_last_byte() {
        let whole = connection(&[request(1, URL)]);
        for sent in [&whole[..5], &whole[..whole.len() - 1]] {
            let mut read = Vec::new();
            Rewriting::new(sent).read_to_end(&mut read).await.unwrap();
            assert_eq!(read, sent);
        }
    }
}
