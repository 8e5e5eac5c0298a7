//! Polls one page of the journal, which cannot be watched. The polls follow the clock, and not the renderings of a page.

use std::{num::NonZeroUsize, sync::Arc};

use jiff::{Timestamp, tz::TimeZone};
use tokio::time::{Duration, Instant, sleep};
use xebec_journal_core::documents::{ChangeList, ChangesQuery};

use super::{Api, ApiError, api::JSON, feed::Publisher};
use crate::model::history::{self, Conditions};

/// Shortest time between two polls.
const PAUSE_MIN: Duration = Duration::from_secs(3);
/// A poll may make the API server search the whole journal. A slow one pauses for this multiple of its time, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 20;
/// Longest time between two polls, and that after the server said that it has no journal, or forbade it.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Time since the last read within which a page counts as open; above the longest time between renderings.
const WATCHED_FOR: Duration = Duration::from_secs(5);
/// Time between two checks for a page that is open again.
const UNWATCHED_INTERVAL: Duration = Duration::from_millis(500);
/// Requests of one poll. The server ends a long search with a short page, and the next request continues it.
const REQUESTS_MAX: usize = 8;
/// A page that has this many bytes is not continued.
const PAGE_BYTES: usize = 1024 * 1024;
/// Largest response, in bytes.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

pub(super) async fn follow(api: Api, conditions: Conditions, publisher: Publisher<Arc<ChangeList>>) {
    let mut published = None::<Arc<ChangeList>>;
    loop {
        let started = Instant::now();
        let list = match conditions.query(Timestamp::now(), &TimeZone::system()) {
            Ok(query) => fetch(&api, query).await,
            Err(invalid) => Err(ApiError::bad_request(invalid)),
        };
        let pause = pause_after(started.elapsed(), list.as_ref().err());

        match list {
            Ok(list) if published.as_ref() == Some(&list) => {}
            Ok(list) => {
                publisher.publish(list.clone());
                published = Some(list);
            }
            Err(error) => {
                publisher.fail(error);
                published = None;
            }
        }

        sleep(pause).await;
        while publisher.idle() > WATCHED_FOR {
            sleep(UNWATCHED_INTERVAL).await;
        }
    }
}

fn pause_after(elapsed: Duration, error: Option<&ApiError>) -> Duration {
    match error {
        Some(error) if !error.is_transient() => PAUSE_MAX,
        _ => (elapsed * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX),
    }
}

async fn fetch(api: &Api, mut query: ChangesQuery) -> Result<Arc<ChangeList>, ApiError> {
    let page_size = query.page_size();
    let mut list = ChangeList::default();
    let mut bytes = 0;

    for _ in 0..REQUESTS_MAX {
        let body = api.get_bytes(&query.url(xebec_api::url::escape), JSON, RESPONSE_BYTES_MAX).await?;
        let older: ChangeList = serde_json::from_slice(&body)
            .map_err(|error| ApiError::rejected(502, format!("invalid list of changes: {error}")))?;
        history::append(&mut list, older);
        bytes += body.len();

        query.next.clone_from(&list.next);
        query.limit = NonZeroUsize::new(page_size.saturating_sub(list.changes.len()));
        if query.next.is_none() || query.limit.is_none() || bytes >= PAGE_BYTES {
            break;
        }
    }
    Ok(Arc::new(list))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_or_forbidden_journal_is_asked_less_often() {
        let pause = |millis, error: Option<ApiError>| pause_after(Duration::from_millis(millis), error.as_ref());

        assert_eq!([5, 500, 9000].map(|millis| pause(millis, None).as_secs()), [3, 10, 30]);
        assert_eq!(pause(5, Some(ApiError::rejected(403, "forbidden"))), PAUSE_MAX);
        assert_eq!(pause(5, Some(ApiError::Unreachable("reset".into()))), PAUSE_MIN);
    }
}
