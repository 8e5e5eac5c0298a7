//! A page as a stream: rendered again whenever the user's data changes, and sent if it differs.

use serde_json::{Value, json};
use tokio::time::{Duration, Instant, sleep, timeout};

use super::{
    response::{self, Events, Response},
    sessions::Session,
};
use crate::{
    model::url::Parameters,
    pages::{self, View},
};

/// Shortest time between two renderings.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// A page that is slow to render pauses for this multiple of that time, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 3;
/// Longest time between two renderings, which ages need, and between two heartbeats.
const PAUSE_MAX: Duration = Duration::from_secs(2);

pub fn stream(session: &Session, path: String, query: Parameters) -> Response {
    response::events(session, |events| {
        let session = session.clone();
        async move {
            tokio::join!(follow(&session, &path, &query, &events), heartbeat(&events));
        }
    })
}

async fn follow(session: &Session, path: &str, query: &Parameters, events: &Events) {
    let mut changes = session.user.changes();
    let mut sent = Value::Null;
    loop {
        session.touch();
        changes.mark_unchanged();

        let started = Instant::now();
        let view = View::new(session.user.clone(), path.to_owned(), query.clone()).await;
        let page = pages::render(&view).await;
        let pause = (started.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);

        // A page that failed for the moment leaves what the browser has, such as a half-edited manifest.
        let html = (!page.is_transient_failure).then(|| page.body.into_string());
        let update = json!({"html": html, "stale": view.stale().map(|error| error.to_string())});
        if update != sent {
            events.send("page", &update).await;
            sent = update;
        }

        sleep(pause).await;
        // Without a change in that time, the page is rendered for its ages.
        timeout(PAUSE_MAX - pause, changes.changed()).await.ok();
    }
}

/// Lets the browser tell a quiet cluster from a dead connection.
pub async fn heartbeat(events: &Events) {
    loop {
        sleep(PAUSE_MAX).await;
        events.send("heartbeat", &Value::Null).await;
    }
}
