//! The workload's requests to the journal: the changes of a user, and an undo that is resumed until it is done.

use std::{num::NonZeroUsize, time::Duration};

use jiff::Timestamp;
use rand::RngExt as _;
use serde::de::DeserializeOwned;
use serde_json::json;
use xebec_chaos_core::checks::undo::{Listed, Listing, Undo, Undone};
use xebec_journal_core::{
    Gap, GapCause, ObjectRef, Selection,
    documents::{ChangeList, ChangesQuery, LossReason, UNDO_PATH, UndoOptions, UndoRequest, UndoResponse},
};

use super::{ANSWERS_MAX, Player, RETRY_PAUSE};
use crate::api::{ApiClient, Outcome};

/// Pages of one user's changes. A page may be empty, and still not the last.
const PAGES_MAX: usize = 1_000;
/// The share of the undos whose first request the client gives up, and the milliseconds after which it does at the latest.
const INTERRUPTED_SHARE: f64 = 0.4;
const INTERRUPTION_MILLIS_MAX: u64 = 60;

/// Why an attempt did not succeed.
enum Setback {
    /// No response, or a 5xx.
    Unanswered(String),
    Rejected(String),
    /// The journal lacks revisions of the round.
    Gap,
}

/// The changes of a round's users.
#[derive(Default)]
pub struct Changes {
    pub listing: Listing,
    /// The earliest time of a wrong one, by the clock of the API server that made it.
    pub wrong_since: Option<Timestamp>,
    is_behind: bool,
}

impl Player<'_> {
    /// The first answer of a server whose journal has caught up. `None` if there is none.
    pub(super) async fn list_changes(&mut self) -> Option<Changes> {
        let mut answers = 0;
        while answers < ANSWERS_MAX && !self.stage.deadline.is_cancelled() {
            match list(&self.client.at(), [self.user(false), self.user(true)]).await {
                Ok(changes) if !changes.is_behind => return Some(changes),
                Err(Setback::Unanswered(_)) => {}
                Err(Setback::Rejected(error)) if answers + 1 == ANSWERS_MAX => {
                    eprintln!("undo: the changes of {} are not listed: {error}", self.round.name);
                    return None;
                }
                Ok(_) | Err(_) => answers += 1,
            }
            self.try_another_server().await;
        }
        None
    }

    /// Plans and carries out the undo, at one server after the other. The objects are not read yet.
    pub(super) async fn undo(&mut self, selection: Selection) -> Option<Undo> {
        let deletes_created = self.client.rng.random_bool(0.5);
        // A gap before the round is harmless, and the plan shows one in it.
        let options = UndoOptions { delete_created: deletes_created, allow_gaps: true, ..UndoOptions::default() };
        let request = UndoRequest { selection, options, ..UndoRequest::default() };
        let mut undone = Undone { deletes_created, ..Undone::default() };

        let patience = Duration::from_millis(self.client.rng.random_range(1..=INTERRUPTION_MILLIS_MAX));
        let mut interruption = self.client.rng.random_bool(INTERRUPTED_SHARE).then_some(patience);

        let mut answers = 0;
        loop {
            let Err(setback) = self.attempt(&request, &mut undone, &mut interruption).await else {
                return Some(Undo::Done(undone));
            };

            answers += usize::from(!matches!(setback, Setback::Unanswered(_)));
            if answers == ANSWERS_MAX || self.stage.deadline.is_cancelled() {
                return match setback {
                    Setback::Gap => None,
                    Setback::Unanswered(error) | Setback::Rejected(error) => Some(Undo::Failed(error)),
                };
            }
            self.try_another_server().await;
        }
    }

    /// As one run of `xebec undo`: a dry run, and then that plan.
    async fn attempt(
        &mut self,
        request: &UndoRequest,
        undone: &mut Undone,
        interruption: &mut Option<Duration>,
    ) -> Result<(), Setback> {
        let api = self.client.at();
        let planned: UndoResponse = parse(api.create(UNDO_PATH, &json!(request)).await)?;
        self.note_plan(&planned, undone)?;
        if planned.plan.steps.is_empty() {
            return Ok(());
        }

        let confirmed = json!(UndoRequest { digest: Some(planned.plan.digest), ..request.clone() });
        let outcome = match interruption.take() {
            Some(patience) => {
                tokio::time::timeout(patience, api.create(UNDO_PATH, &confirmed)).await.ok();
                Outcome::Unknown("the client gave the request up".to_owned())
            }
            None => api.create(UNDO_PATH, &confirmed).await,
        };
        undone.is_resumed |= matches!(outcome, Outcome::Unknown(_));

        let response: UndoResponse = parse(outcome)?;
        self.note_plan(&response, undone)?;
        let result = response.result.ok_or_else(|| Setback::Rejected("a confirmed undo has no result".to_owned()))?;

        match result.failures.first() {
            Some(failure) => Err(Setback::Rejected(format!("{}: {}", failure.object, failure.message))),
            None if result.remaining > 0 => Err(Setback::Rejected(format!("{} steps remain", result.remaining))),
            None => Ok(()),
        }
    }

    fn note_plan(&self, response: &UndoResponse, undone: &mut Undone) -> Result<(), Setback> {
        let plan = &response.plan;
        undone.conflicts.extend(plan.conflicts.iter().map(|conflict| name(&conflict.object)));
        for loss in plan.losses.iter().chain(response.result.iter().flat_map(|result| &result.losses)) {
            if matches!(loss.reason, LossReason::AddressTaken { .. } | LossReason::NodePortTaken { .. }) {
                undone.taken.insert(name(&loss.object));
            }
        }

        let first_revision = self.round.writes.iter().find_map(|write| write.revision).unwrap_or(0);
        let is_in_round = |gap: &Gap| gap.last_revision.unsigned_abs() >= first_revision;
        if plan.gaps.iter().any(is_in_round) { Err(Setback::Gap) } else { Ok(()) }
    }

    pub(super) async fn try_another_server(&mut self) {
        self.client.move_on();
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Without a range of time, since the servers' clocks may jump. The second user is the wrong one.
async fn list(api: &ApiClient, users: [String; 2]) -> Result<Changes, Setback> {
    let mut found = Changes::default();
    for user in &users {
        let selection = Selection { user: Some(user.clone()), ..Selection::default() };
        let limit = NonZeroUsize::new(ChangesQuery::LIMIT_MAX);
        let mut query = ChangesQuery { selection, limit, unfold: true, ..ChangesQuery::default() };

        for _ in 0..PAGES_MAX {
            let page: ChangeList = parse(api.get(&query.url(xebec_api::url::escape)).await)?;
            found.add(&page, *user == users[1]);
            query.next = page.next;
            if query.next.is_none() {
                break;
            }
        }
        if query.next.is_some() {
            return Err(Setback::Rejected(format!("they have more than {PAGES_MAX} pages")));
        }
    }
    Ok(found)
}

impl Changes {
    fn add(&mut self, page: &ChangeList, is_wrong: bool) {
        for change in &page.changes {
            self.listing.changes.push(Listed {
                revision: change.id.unsigned_abs(),
                user: change.author.as_ref().map(|author| author.user.clone()).unwrap_or_default(),
                object: name(&change.object),
                action: json!(change.action).as_str().unwrap_or_default().to_owned(),
            });
            if is_wrong {
                self.wrong_since = Some(self.wrong_since.map_or(change.time, |since| since.min(change.time)));
            }
        }

        for gap in &page.gaps {
            self.is_behind |= gap.cause == GapCause::Behind;
            self.listing.gaps.push(gap.first_revision.unsigned_abs()..=gap.last_revision.unsigned_abs());
        }
    }
}

fn name(object: &ObjectRef) -> String {
    format!("{}/{}/{}", object.resource, object.namespace, object.name)
}

fn parse<T: DeserializeOwned>(outcome: Outcome) -> Result<T, Setback> {
    match outcome {
        Outcome::Done(body) => serde_json::from_value(body).map_err(|error| Setback::Rejected(error.to_string())),
        // The server was not reached.
        Outcome::Refused(0, status) => Err(Setback::Unanswered(status["message"].to_string())),
        Outcome::Refused(code, status) => Err(Setback::Rejected(format!("{code}: {}", status["message"]))),
        Outcome::Unknown(error) => Err(Setback::Unanswered(error)),
    }
}
