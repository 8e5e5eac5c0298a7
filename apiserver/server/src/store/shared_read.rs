//! One linearizable read for many requests.
//!
//! A request may take the result of any read that begins after it has arrived. So while one read is in flight, all
//! newcomers wait for the next one together.

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use std::sync::Arc;
use xebec_api::Status;

type Read<T> = Shared<BoxFuture<'static, Result<T, Status>>>;

/// The reads of one value.
#[derive(Default)]
pub struct SharedRead<T> {
    /// The read that has not begun yet.
    next: Mutex<Option<Read<T>>>,
    in_flight: tokio::sync::Mutex<()>,
}

impl<T: Clone + Send + Sync + 'static> SharedRead<T> {
    /// The result of a read that begins after this call: of `read`, or of another caller's.
    pub fn join<F>(self: &Arc<Self>, read: F) -> impl Future<Output = Result<T, Status>> + use<T, F>
    where
        F: Future<Output = Result<T, Status>> + Send + 'static,
    {
        let start = || {
            let reads = Arc::clone(self);
            // A task of its own, so that it depends on no caller's turn or cancellation.
            let task = tokio::spawn(async move {
                let _in_flight = reads.in_flight.lock().await;
                drop(reads.next.lock().take());
                read.await
            });
            task.map(|ended| ended.unwrap_or_else(|_| Err(Status::internal_error("a read was aborted"))))
                .boxed()
                .shared()
        };
        self.next.lock().get_or_insert_with(start).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn callers_share_the_next_read_and_never_one_that_has_begun() {
        let (reads, (begun, has_begun), (end, ended)) =
            (Arc::new(SharedRead::default()), oneshot::channel(), oneshot::channel());
        let first = reads.join(async move {
            begun.send(()).unwrap();
            Ok(ended.await.unwrap())
        });
        has_begun.await.unwrap();
        let (second, third) = (reads.join(async { Ok(2) }), reads.join(async { Ok(3) }));
        end.send(1).unwrap();
        assert_eq!(tokio::join!(first, second, third), (Ok(1), Ok(2), Ok(2)));
    }
}
