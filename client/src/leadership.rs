//! Leadership: work that runs on one master at a time, is cancelled at once when leadership is lost, and whose writes
//! are fenced (the contract is in docs/internals/leader-election.md).
//!
//! A campaign is one streaming request. The server sends lines of JSON: `campaigning`, `leading` with the fencing
//! token, `alive` as a heartbeat, and `lost`. The work starts at `leading`. At `lost`, the end of the stream or
//! `SILENCE_MAX` without a line, the fence is invalidated, the work is cancelled, and a new campaign begins.
//!
//! - The fence is invalidated before the cancellation, so that work that is slow to stop cannot write. At a shutdown it
//!   stays valid until the work has ended, since this process still leads.
//! - Lines read after a long pause of this process do not count as heartbeats: they may have been buffered.
//! - The stream's HTTP/2 window holds only a few heartbeats. So the server sees when this process hangs, and stops renewing.
//! - The fallback to a Lease is only for a server that lacks the endpoint. After any other rejection it would elect a
//!   second, unfenced leader.

use futures::{AsyncBufReadExt, FutureExt as _, StreamExt};
use http::{Method, Request};
use serde::Deserialize;
use std::future::Future;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use xebec_api::url::Url;

use crate::connect::{CONTROL_LOOP_PING_TIMEOUT, ConnectError, Connection};
use crate::failure;
use crate::fence::Fence;
use crate::lease;

/// Time without a heartbeat after which a leader steps down, and a candidate reconnects: the duration of its lease. The server
/// sends one every 500 ms. A successor does not wait for this, since the leader's writes are fenced.
pub const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Pause between two campaigns, so that a server that rejects is not flooded.
const CAMPAIGN_PAUSE: Duration = Duration::from_millis(200);
/// How long cancelled work may take to end by itself before it is dropped. Its writes are rejected from the start.
const WORK_END_MAX: Duration = Duration::from_millis(1_000);

/// The bytes of heartbeats that the server sends in a second.
const HEARTBEAT_BYTES_PER_SECOND: f64 = 36.0;
/// For how long the scheduler or the controllers may hang before their lease is no longer renewed; it may be half of that. They
/// can be busy for seconds. A successor leads before upstream's lease of 15 s would have ended.
const HANG_MAX_DEFAULT: Duration = Duration::from_secs(9);

/// The election, and this candidate's identity.
#[derive(Clone)]
pub struct Campaign {
    /// The connection to the API server; the campaign takes connections of its own from it.
    pub connection: Connection,
    /// The leadership's name, which is also the name of the mirroring Lease in `kube-system`: `kube-scheduler`,
    /// `kube-controller-manager`.
    pub name: String,
    /// Unique per process: `<host>_<uuid>` by custom.
    pub identity: String,
}

/// One line of the server's stream.
#[derive(Debug, Deserialize)]
#[serde(tag = "state", rename_all = "lowercase")]
enum Line {
    Campaigning,
    Leading {
        fence: String,
    },
    Alive,
    Lost,
    #[serde(other)]
    Unknown,
}

/// Why a campaign ended without, or after, leading.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CampaignEnd {
    /// The server has no elections: a stock kube-apiserver.
    #[error("the API server does not support fenced leader election")]
    Unsupported,
    /// The request failed.
    #[error("leader election request failed: {}", crate::error_text::server_message(.0))]
    Request(#[source] kube::Error),
    /// The stream broke.
    #[error("leader election stream failed: {0}")]
    Stream(#[source] std::io::Error),
    /// The server closed the stream, or reported the leadership as lost.
    #[error("leadership lost")]
    Lost,
    /// The server's heartbeats stopped.
    #[error("no election heartbeat from the API server for {} s", SILENCE_MAX.as_secs())]
    Silent,
    /// The work ended by itself.
    #[error("the leader's task exited")]
    Finished,
    /// No client could be made.
    #[error(transparent)]
    Connect(#[from] ConnectError),
}

/// Campaigns until `stop`, and runs `work` whenever and as long as this process leads.
///
/// `work` gets the fence of this one leadership, for [`Connection::fenced`], and a token that is cancelled when the
/// leadership is lost (or `stop` is cancelled); when it has not ended within a second of that, it is dropped. If it ends
/// by itself the leadership is given up and campaigned for again.
pub async fn run_while_leading<W, Fut>(campaign: Campaign, stop: CancellationToken, work: W)
where
    W: FnMut(Fence, CancellationToken) -> Fut,
    Fut: Future<Output = ()>,
{
    run_while_responsive(campaign, HANG_MAX_DEFAULT, stop, work).await;
}

/// As [`run_while_leading`]. The lease is no longer renewed once this process has hung for between half of `hang_max` and all of it.
pub async fn run_while_responsive<W, Fut>(campaign: Campaign, hang_max: Duration, stop: CancellationToken, mut work: W)
where
    W: FnMut(Fence, CancellationToken) -> Fut,
    Fut: Future<Output = ()>,
{
    while !stop.is_cancelled() {
        let ended = tokio::select! {
            biased;
            ended = term(&campaign, hang_max, &stop, &mut work) => ended,
            // The term ends by itself after `stop`, once its work has; this bounds it.
            () = after_stop(&stop) => return,
        };
        match ended {
            CampaignEnd::Finished if stop.is_cancelled() => return,
            ended => tracing::info!(leadership = campaign.name, reason = %ended, "not the leader"),
        }

        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(CAMPAIGN_PAUSE) => {}
        }
    }
}

async fn after_stop(stop: &CancellationToken) {
    stop.cancelled().await;
    tokio::time::sleep(WORK_END_MAX * 2).await;
}

/// One campaign, and one term if it is won.
async fn term<W, Fut>(campaign: &Campaign, hang_max: Duration, stop: &CancellationToken, work: &mut W) -> CampaignEnd
where
    W: FnMut(Fence, CancellationToken) -> Fut,
    Fut: Future<Output = ()>,
{
    match elected_by_stream(campaign, hang_max, stop, work).await {
        CampaignEnd::Unsupported => {
            tracing::info!(
                leadership = campaign.name,
                "the API server does not support fenced leader election; using a Lease"
            );
            lease::term(campaign, stop, work).await
        }
        ended => ended,
    }
}

async fn elected_by_stream<W, Fut>(
    campaign: &Campaign,
    hang_max: Duration,
    stop: &CancellationToken,
    work: &mut W,
) -> CampaignEnd
where
    W: FnMut(Fence, CancellationToken) -> Fut,
    Fut: Future<Output = ()>,
{
    let opened = tokio::select! {
        () = stop.cancelled() => return CampaignEnd::Finished,
        opened = open(campaign, hang_max) => opened,
    };
    let mut lines = match opened {
        Ok(lines) => lines,
        Err(ended) => return ended,
    };

    let token = loop {
        let line = tokio::select! {
            () = stop.cancelled() => return CampaignEnd::Finished,
            line = next_line(&mut lines) => line,
        };
        match line {
            Ok(Line::Leading { fence }) => break fence,
            Ok(Line::Lost) => return CampaignEnd::Lost,
            Ok(Line::Campaigning | Line::Alive | Line::Unknown) => {}
            Err(ended) => return ended,
        }
    };

    tracing::info!(leadership = campaign.name, identity = campaign.identity, "became the leader");
    let fence = Fence::leading(Some(&token));
    let watch = async {
        loop {
            match next_line(&mut lines).await {
                Ok(Line::Lost) => return CampaignEnd::Lost,
                Ok(_) => {}
                Err(ended) => return ended,
            }
        }
    };
    let mirror = lease::mirror(campaign, fence.clone());
    serve(fence, stop, work, watch, mirror).await
}

/// Runs the work until `lost` resolves, `stop` is cancelled or it ends; then makes sure it has ended.
pub(crate) async fn serve<W, Fut>(
    fence: Fence,
    stop: &CancellationToken,
    work: &mut W,
    lost: impl Future<Output = CampaignEnd>,
    mirror: impl Future<Output = ()>,
) -> CampaignEnd
where
    W: FnMut(Fence, CancellationToken) -> Fut,
    Fut: Future<Output = ()>,
{
    let cancel = stop.child_token();
    // Whatever happens, also if this future is dropped, the fence is lost and the token is cancelled.
    let _guard = Term { fence: fence.clone(), cancel: cancel.clone() };

    let mut working = std::pin::pin!(work(fence.clone(), cancel.clone()));
    // The mirror may end before the term does, and must not be polled after that.
    let mut mirror = std::pin::pin!(mirror.fuse());
    let mut lost = std::pin::pin!(lost);
    let ended = loop {
        tokio::select! {
            biased;
            ended = &mut lost => break ended,
            () = stop.cancelled() => break CampaignEnd::Finished,
            () = &mut working => return CampaignEnd::Finished,
            () = &mut mirror => {}
        }
    };

    // At a shutdown this process still leads, so the work's last writes may pass.
    if !stop.is_cancelled() {
        fence.lose();
    }
    cancel.cancel();
    if tokio::time::timeout(WORK_END_MAX, working).await.is_err() {
        tracing::warn!("the leader's task did not exit after cancellation; aborted it");
    }
    ended
}

struct Term {
    fence: Fence,
    cancel: CancellationToken,
}

impl Drop for Term {
    fn drop(&mut self) {
        self.fence.lose();
        self.cancel.cancel();
    }
}

/// The lines, and when the last one was read.
type Lines = (futures::stream::BoxStream<'static, std::io::Result<String>>, Instant);

async fn open(campaign: &Campaign, hang_max: Duration) -> Result<Lines, CampaignEnd> {
    let window_bytes = (hang_max.as_secs_f64() * HEARTBEAT_BYTES_PER_SECOND) as u32;
    let client = campaign.connection.with_ping_timeout(CONTROL_LOOP_PING_TIMEOUT).with_window(window_bytes).client()?;
    let url =
        Url::from_escaped("/xebec.io/v1/leaderships").segment(&campaign.name).query("identity", &campaign.identity);
    let request = Request::builder()
        .method(Method::POST)
        .uri(&*url)
        .body(Vec::new())
        .map_err(|error| CampaignEnd::Request(kube::Error::HttpError(error)))?;

    let reader = match client.request_stream(request).await {
        Ok(reader) => reader,
        Err(error) if is_unsupported(&error) => return Err(CampaignEnd::Unsupported),
        Err(error) => return Err(CampaignEnd::Request(error)),
    };
    Ok((reader.lines().boxed(), Instant::now()))
}

/// Whether the server does not know the path. A stock one authorizes the path first, and forbids it to all but admins. Ours
/// forbids a Lease, which it names: falling back then would elect a second leader, unfenced.
fn is_unsupported(error: &kube::Error) -> bool {
    let names_nothing =
        |status: &kube::core::Status| status.details.as_ref().is_none_or(|details| details.kind.is_empty());
    failure::is_not_found(error)
        || matches!(error, kube::Error::Api(status) if status.code == 403 && names_nothing(status))
}

async fn next_line((lines, heard): &mut Lines) -> Result<Line, CampaignEnd> {
    let line = tokio::time::timeout_at(*heard + SILENCE_MAX, lines.next()).await;
    let now = Instant::now();
    // After this process was paused, lines from before may still be buffered: they prove nothing about now.
    if now.duration_since(*heard) > SILENCE_MAX {
        return Err(CampaignEnd::Silent);
    }
    *heard = now;

    match line {
        Err(_) => Err(CampaignEnd::Silent),
        Ok(None) => Err(CampaignEnd::Lost),
        Ok(Some(Err(error))) => Err(CampaignEnd::Stream(error)),
        Ok(Some(Ok(text))) => Ok(serde_json::from_str(&text).unwrap_or(Line::Unknown)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn only_a_server_without_elections_leads_to_a_lease() {
        let is_unsupported = |status| super::is_unsupported(&kube::Error::Api(serde_json::from_value(status).unwrap()));
        assert!(is_unsupported(json!({"code": 404})));
        assert!(is_unsupported(json!({"code": 403, "reason": "Forbidden", "details": {}})));
        assert!(!is_unsupported(json!({"code": 403, "details": {"kind": "leases", "name": "kube-scheduler"}})));
        assert!(!is_unsupported(json!({"code": 503})));
    }

    #[tokio::test]
    async fn a_term_outlives_its_mirror() {
        use super::{CampaignEnd, CancellationToken, Fence, serve};

        let mut work = |_: Fence, cancel: CancellationToken| cancel.cancelled_owned();
        let lost = async {
            for _ in 0..3 {
                tokio::task::yield_now().await;
            }
            CampaignEnd::Lost
        };

        let ended = serve(Fence::leading(None), &CancellationToken::new(), &mut work, lost, async {}).await;
        assert!(matches!(ended, CampaignEnd::Lost));
    }
}
