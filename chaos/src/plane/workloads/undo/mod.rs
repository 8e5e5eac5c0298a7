//! Wrong writes among right ones, and their undo.
//!
//! In each round a client creates objects of its own, writes to them as two users, looks all writes up in the journal, undoes the
//! wrong user's, and reads the objects. A write whose outcome is unknown could still land after the undo, so it ends the round; the
//! earlier writes are looked up all the same. The rounds are recorded beside the history.

mod journal;
mod script;
mod subjects;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rand::RngExt as _;
use serde_json::Value;
use xebec_chaos_core::{
    checks::{
        plane::undo_of,
        undo::{Effect, Round, Undo, Undone, Write, mismatches, unlisted},
    },
    history::{Action, Answer, Event},
};
use xebec_journal_core::Selection;

use super::{WorkloadContext, remove};
use crate::{
    api::{ApiClient, Outcome},
    plane::facts::revision,
    workloads::Client,
};
use journal::Changes;
use script::{Mistake, Request, Script, Step};
use subjects::{Place, Subject};

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Answers after which a client stops hoping for a better one. With their pauses they take at least 20 s.
const ANSWERS_MAX: usize = 100;
/// Time after an undo in which a controller that has missed it would delete something again.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// Between a client's rounds.
const PAUSE: Duration = Duration::from_millis(200);

/// A client during one round.
struct Player<'run> {
    client: &'run mut Client<ApiClient>,
    stage: &'run WorkloadContext,
    round: Round,
    /// The UID of [`Subject::Owner`].
    owner: Value,
}

pub async fn run(mut client: Client<ApiClient>, stage: Arc<WorkloadContext>) {
    // In turn, so that a short run has them all.
    let mistakes = Mistake::ALL.into_iter().cycle().skip(client.index as usize * 2);

    for (number, mistake) in mistakes.enumerate() {
        if !client.goes_on() {
            return;
        }

        let script = Script::draw(mistake, &mut client.rng);
        let name = format!("{}-{}-{number}", stage.namespace, client.index);
        let round = Round { name, mistake: mistake.name().to_owned(), ..Round::default() };

        let mut player = Player { client: &mut client, stage: &stage, round, owner: Value::Null };
        player.play(&script).await;
        player.client.recorder.record_round(&player.round);
        player.clean_up(&script).await;

        client.rest(PAUSE * stage.pace).await;
    }
}

impl Player<'_> {
    /// Fills in the round as far as it gets.
    async fn play(&mut self, script: &Script) -> Option<()> {
        let is_complete = self.write_all(script).await.is_some();
        let changes = self.list_changes().await?;
        self.round.listing = Some(changes.listing.clone());
        if !is_complete || !unlisted(&self.round.writes, &changes.listing).is_empty() {
            return None;
        }

        let selection = self.select(&changes)?;
        if let Some(subject) = script.awaited {
            self.wait_until_gone(subject).await;
        }

        let is_watched = script.subjects().contains(&Subject::Watched);
        let process = is_watched.then(|| self.invoke(undo_of(self.place(Subject::Watched).object())));
        self.round.undo = Some(match self.undo(selection).await? {
            Undo::Done(undone) => {
                self.acknowledge(process);
                Undo::Done(self.read_back(script, undone).await?)
            }
            failed @ Undo::Failed(_) => failed,
        });
        Some(())
    }

    fn user(&self, is_wrong: bool) -> String {
        format!("{}-{}", if is_wrong { "wrong" } else { "right" }, self.round.name)
    }

    fn place(&self, subject: Subject) -> Place {
        subject.place(&self.round.name, &self.stage.namespace)
    }

    async fn write_all(&mut self, script: &Script) -> Option<()> {
        for step in &script.steps {
            self.client.wait_for_turn().await;

            let is_watched = step.subject == Subject::Watched && step.request == Request::Delete;
            let process = is_watched.then(|| self.invoke(Action::Remove { object: self.place(step.subject).object() }));
            self.write(step).await?;
            self.acknowledge(process);
        }
        Some(())
    }

    /// Repeats a write while it is rejected: a server may be down, or not know a new namespace or CRD yet.
    async fn write(&mut self, step: &Step) -> Option<()> {
        let mut rejection = Value::Null;
        for _ in 0..ANSWERS_MAX {
            if !self.client.goes_on() {
                return None;
            }

            match self.send(step).await {
                None => return Some(()),
                Some(Outcome::Done(response)) => {
                    self.note(step, response);
                    return Some(());
                }
                Some(Outcome::Unknown(_)) => {
                    self.client.move_on();
                    return None;
                }
                Some(Outcome::Refused(_, status)) => rejection = status,
            }
            self.try_another_server().await;
        }

        eprintln!("undo: {step:?} of {} is rejected: {}", self.round.name, rejection["message"]);
        None
    }

    /// `None` for an edit that would change nothing.
    async fn send(&mut self, step: &Step) -> Option<Outcome> {
        let api = self.client.at().impersonating_administrator(self.user(step.is_wrong));
        let place = self.place(step.subject);
        let path = place.path();

        Some(match &step.request {
            Request::Create => {
                let manifest = step.subject.manifest(&place, &self.round.name, &self.owner);
                api.create(&place.collection(), &manifest).await
            }
            Request::Edit(edits) => {
                let mut object = match api.get(&path).await {
                    Outcome::Done(object) => object,
                    // Nothing was written.
                    Outcome::Unknown(_) => return Some(Outcome::Refused(0, Value::Null)),
                    refused @ Outcome::Refused(..) => return Some(refused),
                };
                if edits.iter().all(|(field, value)| object.pointer(field).and_then(Value::as_str) == value.as_deref())
                {
                    return None;
                }

                for (field, value) in edits {
                    subjects::set(&mut object, field, value.as_deref());
                }
                api.replace(&path, &object).await
            }
            Request::Apply(edits) => {
                let mut manifest = place.empty_object();
                for (field, value) in edits {
                    subjects::set(&mut manifest, field, value.as_deref());
                }
                api.apply(&path, &manifest).await
            }
            Request::Delete => api.delete(&path).await,
        })
    }

    fn note(&mut self, step: &Step, response: Value) {
        if step.subject == Subject::Owner {
            self.owner = response["metadata"]["uid"].clone();
        }

        let written = revision(&response);
        let (effect, revision) = match &step.request {
            Request::Create => (Effect::Create(response), written),
            Request::Edit(edits) | Request::Apply(edits) => (Effect::Update(edits.clone()), written),
            Request::Delete => (Effect::Delete, None),
        };

        let user = self.user(step.is_wrong);
        let object = self.place(step.subject).object();
        self.round.writes.push(Write { user, is_wrong: step.is_wrong, object, effect, revision });
    }

    /// As an administrator would from the listing: a single change by its ID or by its author, several by their author.
    fn select(&mut self, changes: &Changes) -> Option<Selection> {
        let user = self.user(true);
        let wrong: Vec<_> = changes.listing.changes.iter().filter(|change| change.user == user).collect();

        Some(match wrong[..] {
            [only] if self.client.rng.random_bool(0.5) => {
                Selection { change: Some(only.revision.try_into().ok()?), ..Selection::default() }
            }
            _ => Selection { user: Some(user), since: Some(changes.wrong_since?), ..Selection::default() },
        })
    }

    /// A fault may stop the controllers, so the undo also begins without that.
    async fn wait_until_gone(&mut self, subject: Subject) {
        let path = self.place(subject).path();
        for _ in 0..ANSWERS_MAX {
            if !self.client.goes_on() || matches!(self.client.at().get(&path).await, Outcome::Refused(404, _)) {
                return;
            }
            self.try_another_server().await;
        }
    }

    /// Reads until the objects fit the model, since a server serves a CRD that has returned only after a moment.
    async fn read_back(&mut self, script: &Script, mut undone: Undone) -> Option<Undone> {
        tokio::time::sleep(SETTLE_TIME).await;

        let mut answers = 0;
        while !self.stage.deadline.is_cancelled() {
            if let Some(objects) = self.read_all(script).await {
                undone.objects = objects;
                answers += 1;
                if answers == ANSWERS_MAX || mismatches(&self.round.writes, &undone).is_empty() {
                    return Some(undone);
                }
            }
            self.try_another_server().await;
        }
        (answers > 0).then_some(undone)
    }

    async fn read_all(&mut self, script: &Script) -> Option<BTreeMap<String, Value>> {
        let api = self.client.at();
        let mut objects = BTreeMap::new();

        for subject in script.subjects() {
            let place = self.place(subject);
            match api.get(&place.path()).await {
                Outcome::Done(object) => {
                    objects.insert(place.object(), object);
                }
                Outcome::Refused(404, _) => {}
                Outcome::Refused(..) | Outcome::Unknown(_) => return None,
            }
        }
        Some(objects)
    }

    /// [`Subject::Watched`] stays, for the check of the caches at the end.
    async fn clean_up(&mut self, script: &Script) {
        for subject in script.subjects() {
            if matches!(subject, Subject::Namespace | Subject::Crd) {
                let path = self.place(subject).path();
                remove(self.client, self.stage, &path).await;
            }
        }
    }

    /// Begins an operation in the history. Its outcome is unknown until it is acknowledged.
    fn invoke(&self, op: Action) -> u32 {
        let recorder = &self.client.recorder;
        let process = recorder.new_process();
        recorder.record(&Event::Invoke { time: recorder.now(), process, op });
        process
    }

    fn acknowledge(&self, process: Option<u32>) {
        if let Some(process) = process {
            let recorder = &self.client.recorder;
            recorder.record(&Event::Ok { time: recorder.now(), process, result: Answer::default() });
        }
    }
}
