//! One attempt at a write, and what its failure says about the store.

use super::Timeouts;
use super::client::MESSAGE_BYTES_MAX;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use xebec_proto::etcdserverpb::kv_client::KvClient;
use xebec_proto::etcdserverpb::{TxnRequest, TxnResponse};
use xebec_proto::was_not_sent;

/// The result of one attempt.
pub(super) enum Attempt {
    /// The store responded.
    Answered(TxnResponse),
    /// The request failed and was certainly not applied.
    Untouched(Status),
    /// The outcome is unknown, or another endpoint may succeed.
    Lost(Status),
}

impl Attempt {
    pub(super) fn failed(status: Status) -> Self {
        if was_not_sent(&status) { Self::Untouched(status) } else { Self::Lost(status) }
    }
}

/// Sends a transaction in a call of its own.
pub(super) async fn send_alone(timeouts: &Timeouts, channel: Channel, txn: TxnRequest) -> Attempt {
    let mut client = KvClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    within_timeout(timeouts.attempt(), txn, |request| client.txn(request))
        .await
        .map_or_else(Attempt::failed, Attempt::Answered)
}

/// Makes a call that both sides give up after `limit`.
pub(super) async fn within_timeout<Message, Answer, Call>(
    limit: Duration,
    message: Message,
    call: impl FnOnce(Request<Message>) -> Call,
) -> Result<Answer, Status>
where
    Call: Future<Output = Result<Response<Answer>, Status>>,
{
    let mut request = Request::new(message);
    request.set_timeout(limit);

    // Boxed: a call's state has kilobytes, and would be copied with the future of every request that might make one.
    match tokio::time::timeout(limit, Box::pin(call(request))).await {
        Ok(response) => response.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("request timed out")),
    }
}
