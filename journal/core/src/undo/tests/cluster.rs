//! A store with a journal, in memory. An object is named `resource.group/namespace/name`, which is its first UID too.

use crate::documents::{StepAction, UndoOptions, UndoPlan};
use crate::undo::{Change, History, Live, Outline, Plan, Selector, Terms, decide, may_concern};
use crate::{Action, Author, Entry, ObjectRef, Selection};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use xebec_api::meta;

#[derive(Default)]
pub struct Cluster {
    objects: BTreeMap<String, (Value, i64)>,
    log: Vec<(Entry, Option<Value>, Option<Value>)>,
}

fn object_of(path: &str) -> ObjectRef {
    let parts: Vec<&str> = path.split('/').collect();
    let (resource, group) = parts[0].split_once('.').unwrap_or((parts[0], ""));
    let [group, resource, namespace, name] = [group, resource, parts[1], parts[2]].map(str::to_owned);
    ObjectRef { group, resource, kind: String::new(), namespace, name }
}

fn author(user: &str, verb: &str) -> Author {
    Author { user: user.into(), verb: verb.into(), ..Author::default() }
}

impl Cluster {
    pub fn revision(&self) -> i64 {
        self.log.last().map_or(0, |(entry, ..)| entry.revision)
    }

    /// Selects all that follows.
    pub fn selection_from_now(&self) -> Selection {
        Selection { since: Some(Timestamp::from_second(self.revision() + 1).unwrap()), ..Selection::default() }
    }

    /// `null` if it does not exist.
    pub fn get(&self, path: &str) -> Value {
        self.objects.get(path).map(|(value, _)| value.clone()).unwrap_or_default()
    }

    fn write(&mut self, author: Author, path: &str, after: Option<Value>) {
        let revision = self.revision() + 1;
        let before = match &after {
            Some(value) => self.objects.insert(path.to_owned(), (value.clone(), revision)),
            None => self.objects.remove(path),
        };
        let action = match (&before, &after) {
            (None, _) => Action::Create,
            (_, None) => Action::Delete,
            _ => Action::Update,
        };

        let entry = Entry {
            revision,
            time: Timestamp::from_second(revision).unwrap(),
            key: path.to_owned(),
            action,
            previous_revision: before.as_ref().map_or(0, |(_, revision)| *revision),
            author: Some(Arc::new(author)),
            is_purged: false,
        };
        self.log.push((entry, before.map(|(value, _)| value), after));
    }

    pub fn create(&mut self, user: &str, path: &str, mut value: Value) {
        meta::set_name(&mut value, &object_of(path).name);
        if meta::uid(&value).is_empty() {
            meta::set_uid(&mut value, path);
        }
        self.write(author(user, "create"), path, Some(value));
    }

    /// `field` is separated by spaces.
    pub fn set(&mut self, user: &str, path: &str, field: &str, value: impl Into<Value>) {
        let mut object = self.get(path);
        meta::set(&mut object, &field.split(' ').collect::<Vec<_>>(), value.into());
        self.write(author(user, "update"), path, Some(object));
    }

    /// Begins a deletion that waits for finalizers.
    pub fn mark(&mut self, user: &str, path: &str) {
        let mut object = self.get(path);
        object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        self.write(author(user, "delete"), path, Some(object));
    }

    pub fn remove(&mut self, user: &str, path: &str) {
        self.write(author(user, "delete"), path, None);
    }

    fn histories(&self, selection: &Selection, horizon: i64) -> (Vec<History>, Selector) {
        let mut selector = Selector::new(selection.clone(), String::new(), horizon);
        let mut changes: BTreeMap<String, Vec<Change>> = BTreeMap::new();
        let start = Selection { until: None, ..selection.clone() }.bounds();
        for (entry, before, after) in self.log.iter().filter(|(entry, ..)| start.contains(entry)) {
            let object = object_of(&entry.key);
            if may_concern(selection, entry, &object)
                && selector.wants(entry, &object)
                && let Some((effect, role)) = selector.observe(entry, &object, before.as_ref(), after.as_ref())
            {
                let [before, after] = [before, after].map(|value| value.clone().unwrap_or_default());
                let change = Change { entry: entry.clone(), effect, role, before, after, unreadable: None };
                changes.entry(entry.key.clone()).or_default().push(change);
            }
        }

        let history = |(key, changes): (String, Vec<Change>)| {
            let object = object_of(&key);
            let is_custom = object.group == "example.com";
            selector.history(key, object, is_custom, changes)
        };
        let histories = changes.into_iter().map(history).collect();
        (histories, selector)
    }

    fn live(&self, key: &str) -> Option<Live<'_>> {
        self.objects.get(key).map(|(object, revision)| Live { object, revision: *revision })
    }

    pub fn plan_on(&self, selection: &Selection, terms: Terms) -> Plan {
        let (histories, selector) = self.histories(selection, terms.horizon);
        let outline = |history: &History| Outline::of(history, decide(history, self.live(&history.key), terms));
        let outlines: Vec<Outline> = histories.iter().map(outline).collect();

        let mut present = Plan::outside_needs(&outlines);
        present.retain(|need| {
            let mut alive = self.objects.values().map(|(it, _)| it).filter(|it| meta::deletion_timestamp(it).is_none());
            alive.any(
                |it| if need.uid.is_empty() { meta::name(it) == need.object.name } else { meta::uid(it) == need.uid },
            )
        });

        let mut plan = Plan::of(outlines, &present);
        plan.document.ignored.earlier_deletions = selector.ignored().earlier_deletions;
        plan
    }

    pub fn plan(&self, selection: &Selection, options: UndoOptions) -> Plan {
        self.plan_on(selection, Terms { options, horizon: self.revision() })
    }

    /// Carries out the first `count` steps, and returns the whole plan.
    pub fn undo_part(&mut self, selection: &Selection, options: UndoOptions, count: usize) -> UndoPlan {
        let terms = Terms { options, horizon: self.revision() };
        let plan = self.plan_on(selection, terms);
        let (histories, _) = self.histories(selection, terms.horizon);

        for step in plan.steps.iter().take(count) {
            let history = histories.iter().find(|history| history.key == step.key).unwrap();
            let write = decide(history, self.live(&step.key), terms).write.unwrap();
            let value = (step.action != StepAction::Delete).then(|| write.edited.unwrap_or(write.base));
            self.write(Author { undo: terms.horizon.to_string(), ..author("admin", "undo") }, &step.key, value);
        }
        plan.document
    }

    /// Carries out a plan, and checks that the same selection then has nothing left to do.
    pub fn undo(&mut self, selection: &Selection, options: UndoOptions) -> UndoPlan {
        let plan = self.undo_part(selection, options, usize::MAX);
        assert!(self.plan(selection, options).steps.is_empty(), "{:?}", self.plan(selection, options).steps);
        plan
    }
}
