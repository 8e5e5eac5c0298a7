//! Write coalescing for HTTP/2 connections.
//!
//! HTTP/2 flushes after each task's write: a response's headers and then its trailers, a peer call's headers and then
//! its body, and each of the responses that one commit produces on a connection. Every flush is a system call and wakes
//! the peer. Here a flush first yields to the tasks that are already runnable and includes what they write. That takes
//! microseconds and adds no delay when idle. A leader under puts makes a third fewer write calls.

#![forbid(unsafe_code)]

use std::{
    io::{self, ErrorKind, IoSlice},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker, ready},
};

use bytes::{Buf, BytesMut};
use futures::task::AtomicWaker;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::yield_now,
};

/// The default limit of the buffer.
const BUFFER_BYTES_MAX: usize = 16 << 10;
/// By default, writes of this size are not buffered but sent immediately, after the buffered bytes.
const WRITE_THROUGH_BYTES_MIN: usize = 4 << 10;

/// A stream whose flushes first yield to runnable tasks; see the crate documentation.
pub struct CoalescingStream<S> {
    stream: S,
    buffer: BytesMut,
    buffer_bytes_max: usize,
    write_through_bytes_min: usize,
    /// The tasks that a pending flush waits for.
    ready_tasks: Option<Arc<ReadyTasks>>,
}

/// The tasks that were runnable when a flush was requested.
///
/// Any write also wakes the connection, so being polled again does not mean that they have all run.
#[derive(Default)]
struct ReadyTasks {
    have_run: AtomicBool,
    connection: AtomicWaker,
}

impl Wake for ReadyTasks {
    fn wake(self: Arc<Self>) {
        self.have_run.store(true, Ordering::Release);
        self.connection.wake();
    }
}

impl ReadyTasks {
    /// Yields to them.
    fn begin() -> Arc<Self> {
        let ready_tasks = Arc::new(Self::default());
        let waker = Waker::from(ready_tasks.clone());
        // One poll is enough: the runtime keeps the waker.
        if pin!(yield_now()).poll(&mut Context::from_waker(&waker)).is_ready() {
            waker.wake();
        }
        ready_tasks
    }

    fn poll_have_run(&self, cx: &Context<'_>) -> Poll<()> {
        self.connection.register(cx.waker());
        if self.have_run.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl<S: AsyncWrite + Unpin> CoalescingStream<S> {
    /// Coalesces writes to `stream`. Reads pass through.
    pub fn new(stream: S) -> Self {
        Self::with_limits(stream, BUFFER_BYTES_MAX, WRITE_THROUGH_BYTES_MIN)
    }

    /// As [`Self::new`], for larger messages: writes below `write_through_bytes_min` are buffered, up to `buffer_bytes_max`.
    pub fn with_limits(stream: S, buffer_bytes_max: usize, write_through_bytes_min: usize) -> Self {
        Self { stream, buffer: BytesMut::new(), buffer_bytes_max, write_through_bytes_min, ready_tasks: None }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            let sent = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer))?;
            if sent == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            self.buffer.advance(sent);
        }
        // Thousands of idle connections hold no buffers.
        self.buffer = BytesMut::new();
        self.ready_tasks = None;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if bytes.len() < this.write_through_bytes_min {
            if this.buffer.len() + bytes.len() > this.buffer_bytes_max {
                ready!(this.poll_send(cx))?;
            }
            this.buffer.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }

        loop {
            let waiting = this.buffer.len();
            let parts = [IoSlice::new(&this.buffer), IoSlice::new(bytes)];
            let sent = ready!(Pin::new(&mut this.stream).poll_write_vectored(cx, &parts))?;
            if sent == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }

            this.buffer.advance(sent.min(waiting));
            if sent > waiting {
                this.buffer = BytesMut::new();
                this.ready_tasks = None;
                return Poll::Ready(Ok(sent - waiting));
            }
        }
    }

    /// HTTP/2 then batches short frames itself. Otherwise it flushes after every frame over 256 bytes, which includes
    /// watch events.
    fn is_write_vectored(&self) -> bool {
        false
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.buffer.is_empty() {
            ready!(this.ready_tasks.get_or_insert_with(ReadyTasks::begin).poll_have_run(cx));
            ready!(this.poll_send(cx))?;
        }
        Pin::new(&mut this.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_send(cx))?;
        Pin::new(&mut this.stream).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(cx, into)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use futures::FutureExt as _;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// Records the length of each write and limits the bytes accepted per call.
    #[derive(Clone)]
    struct Noted {
        writes: Arc<Mutex<Vec<usize>>>,
        bytes_max: usize,
    }

    impl Noted {
        fn new(bytes_max: usize) -> Self {
            Self { writes: Arc::default(), bytes_max }
        }
    }

    impl AsyncWrite for Noted {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            let taken = bytes.len().min(self.bytes_max);
            self.writes.lock().unwrap().push(taken);
            Poll::Ready(Ok(taken))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn flush_includes_concurrent_writes_of_other_tasks() {
        let noted = Noted::new(usize::MAX);
        let connection = Arc::new(Mutex::new(CoalescingStream::new(noted.clone())));
        let write = |bytes: &'static [u8]| {
            let connection = connection.clone();
            async move { std::future::poll_fn(|cx| Pin::new(&mut *connection.lock().unwrap()).poll_write(cx, bytes)).await }
        };
        write(b"head").await.unwrap();
        let other = tokio::spawn(write(b"and tail"));
        std::future::poll_fn(|cx| Pin::new(&mut *connection.lock().unwrap()).poll_flush(cx)).await.unwrap();
        assert_eq!(*noted.writes.lock().unwrap(), [12]);
        other.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn write_during_a_pending_flush_does_not_complete_it() {
        let noted = Noted::new(usize::MAX);
        let mut connection = CoalescingStream::new(noted.clone());
        for part in [b"first", b"other", b"third"] {
            connection.write_all(part).await.unwrap();
            // A write wakes the connection's task, which flushes again.
            assert!(connection.flush().now_or_never().is_none());
        }
        connection.flush().await.unwrap();
        assert_eq!(*noted.writes.lock().unwrap(), [15]);
    }

    #[tokio::test]
    async fn bytes_arrive_in_order_and_long_writes_are_not_copied() {
        let noted = Noted::new(10_000);
        let mut connection = CoalescingStream::new(noted.clone());
        connection.write_all(&[1; 20]).await.unwrap();
        connection.write_all(&[2; BUFFER_BYTES_MAX + 1]).await.unwrap();
        connection.write_all(&[3; 30]).await.unwrap();
        // Also without a flush.
        connection.shutdown().await.unwrap();
        let writes = noted.writes.lock().unwrap().clone();
        assert_eq!(writes.first(), Some(&20), "what came first goes first");
        assert_eq!(writes.iter().sum::<usize>(), 20 + BUFFER_BYTES_MAX + 1 + 30);
        assert_eq!(connection.buffer.capacity(), 0);
    }
}
