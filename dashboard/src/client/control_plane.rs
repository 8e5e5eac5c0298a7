//! Polls the control plane's status, and keeps the timeline of what changed in it.

use std::sync::Arc;

use jiff::Timestamp;
use tokio::time::{Duration, Instant, MissedTickBehavior, interval};

use super::{Api, ApiError, feed::Publisher};
use crate::model::{control_plane::Status, timeline::Timeline};

pub const PATH: &str = "/xebec.io/v1/controlplane";
/// Time between polls while a page shows the status.
const WATCHED_INTERVAL: Duration = Duration::from_millis(250);
/// Time between polls otherwise, for the timeline.
const UNWATCHED_INTERVAL: Duration = Duration::from_secs(2);
/// Time since the last read within which a page counts as showing the status; above the longest time between renderings.
const WATCHED_FOR: Duration = Duration::from_secs(10);
/// Time between polls after the server said that there is no such path, or forbade it.
const REJECTED_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct ControlPlane {
    pub status: Arc<Status>,
    pub timeline: Timeline,
}

pub(super) async fn follow(api: Api, publisher: Publisher<ControlPlane>) {
    let mut timeline = Timeline::default();
    let mut published = None::<Arc<Status>>;
    let mut polled = None::<Instant>;
    let mut is_rejected = false;
    let mut ticks = interval(WATCHED_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        let pause = match (is_rejected, publisher.idle() < WATCHED_FOR) {
            (true, _) => REJECTED_INTERVAL,
            (false, true) => Duration::ZERO,
            (false, false) => UNWATCHED_INTERVAL,
        };
        if polled.is_some_and(|polled| polled.elapsed() < pause) {
            continue;
        }

        polled = Some(Instant::now());
        let status = fetch(&api).await;
        is_rejected = status.as_ref().is_err_and(|error| !error.is_transient());

        match status {
            Ok(status) if published.as_ref() == Some(&status) => {}
            Ok(status) => {
                timeline.observe(&status, Timestamp::now());
                publisher.publish(ControlPlane { status: status.clone(), timeline: timeline.clone() });
                published = Some(status);
            }
            Err(error) => {
                publisher.fail(error);
                published = None;
            }
        }
    }
}

async fn fetch(api: &Api) -> Result<Arc<Status>, ApiError> {
    let status = Status::parse(api.get(PATH).await?);
    status.map(Arc::new).map_err(|error| ApiError::rejected(502, format!("invalid response from {PATH}: {error}")))
}
