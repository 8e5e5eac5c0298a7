//! The journal of changes: what a page asks of it, and the order in which the response is shown.

use std::{cmp::Reverse, num::NonZeroUsize};

use jiff::{Timestamp, civil::Date, tz::TimeZone};
use xebec_journal_core::{
    Action, Gap, Selection,
    documents::{Change, ChangeList, ChangesQuery},
    parse_time,
};

use super::url::{ObjectRef, Parameters, with_query};

/// Which changes a page shows, as a person types it; an empty text is no condition. A time such as `2h` stays text, so that
/// the conditions are the same from one rendering to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    pub namespace: String,
    pub since: String,
    pub until: String,
    pub kind: String,
    pub name: String,
    pub user: String,
    /// The ID of one change.
    pub change: String,
    /// Whether consequences are listed, and not counted under their cause.
    pub unfold: bool,
    /// Where an older page begins.
    pub next: String,
    /// Changes of a page, if not the server's default.
    pub limit: Option<NonZeroUsize>,
}

impl Conditions {
    /// Those in the URL of the page of changes.
    pub fn parse(namespace: &str, parameters: &Parameters) -> Self {
        let text = |name: &str| parameters.get(name).trim().to_owned();
        Self {
            namespace: namespace.to_owned(),
            since: text("since"),
            until: text("until"),
            kind: text("kind"),
            name: text("name"),
            user: text("user"),
            change: text("change"),
            unfold: parameters.has("unfold"),
            next: text("continue"),
            limit: None,
        }
    }

    /// The changes of one object. A Namespace's are within it, so the permission for that namespace suffices.
    pub fn of_object(object: &ObjectRef) -> Self {
        let namespace = if object.resource == "namespaces" { &object.name } else { &object.namespace };
        Self {
            namespace: namespace.clone(),
            kind: object.resource.clone(),
            name: object.name.clone(),
            ..Self::default()
        }
    }

    /// One change with its consequences, in a namespace or in all.
    pub fn of_change(id: i64, namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), change: id.to_string(), ..Self::default() }
    }

    /// The page of changes with these conditions.
    pub fn url(&self) -> String {
        let parameters: [(&str, &str); 9] = [
            ("namespace", &self.namespace),
            ("since", &self.since),
            ("until", &self.until),
            ("kind", &self.kind),
            ("name", &self.name),
            ("user", &self.user),
            ("change", &self.change),
            ("unfold", if self.unfold { "on" } else { "" }),
            ("continue", &self.next),
        ];
        with_query("/changes", parameters)
    }

    /// Equal for equal conditions only.
    pub fn key(&self) -> String {
        format!("{self:?}")
    }

    /// The request at a moment, or what is wrong with the conditions.
    pub fn query(&self, now: Timestamp, zone: &TimeZone) -> Result<ChangesQuery, String> {
        let time = |text: &str| {
            given(text).map(|text| parse_time(&text, now, zone)).transpose().map_err(|error| error.to_string())
        };
        let change = given(&self.change).map(|id| id.parse::<i64>()).transpose();

        let selection = Selection {
            since: time(&self.since)?,
            until: time(&self.until)?,
            namespace: given(&self.namespace),
            kind: given(&self.kind),
            name: given(&self.name),
            user: given(&self.user),
            change: change.map_err(|_| format!("{:?} is not the ID of a change", self.change))?,
        };
        selection.validate().map_err(|error| error.to_string())?;

        let next = given(&self.next);
        Ok(ChangesQuery { selection, limit: self.limit, next, unfold: self.unfold, ..ChangesQuery::default() })
    }
}

fn given(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// Continues a page with the next. Each response has the gaps of the whole selection.
pub fn append(list: &mut ChangeList, older: ChangeList) {
    for gap in older.gaps {
        if list.gaps.iter().all(|known| known.first_revision != gap.first_revision) {
            list.gaps.push(gap);
        }
    }
    list.changes.extend(older.changes);
    list.next = older.next;
    list.oldest = older.oldest;
}

/// A row of the timeline.
#[derive(Clone, Copy, Debug)]
pub enum Entry<'a> {
    Change(&'a Change),
    Gap(&'a Gap),
}

impl Entry<'_> {
    fn revision(self) -> i64 {
        match self {
            Self::Change(change) => change.id,
            Self::Gap(gap) => gap.last_revision,
        }
    }

    fn time(self) -> Timestamp {
        match self {
            Self::Change(change) => change.time,
            Self::Gap(gap) => gap.until,
        }
    }
}

#[derive(Debug)]
pub struct Day<'a> {
    pub date: Date,
    pub entries: Vec<Entry<'a>>,
}

impl Day<'_> {
    /// `Today, 5 January 2026`.
    pub fn title(&self, today: Date) -> String {
        let name = match self.date {
            date if date == today => "Today".to_owned(),
            date if today.yesterday().ok() == Some(date) => "Yesterday".to_owned(),
            date => date.strftime("%A").to_string(),
        };
        format!("{name}, {}", self.date.strftime("%-d %B %Y"))
    }
}

/// Changes and gaps, newest first. The order is that of the revisions, since each API server has its own clock.
pub fn days<'a>(changes: &'a [Change], gaps: &'a [Gap], zone: &TimeZone) -> Vec<Day<'a>> {
    let mut entries: Vec<Entry<'a>> = changes.iter().map(Entry::Change).chain(gaps.iter().map(Entry::Gap)).collect();
    entries.sort_by_key(|entry| Reverse(entry.revision()));

    let date = |entry: &Entry<'a>| zone.to_datetime(entry.time()).date();
    let days = entries.chunk_by(|newer, older| date(newer) == date(older));
    days.map(|entries| Day { date: date(&entries[0]), entries: entries.to_vec() }).collect()
}

/// Of the changes of an object that no longer exists, the one that began its deletion. `None` if the journal has no deletion
/// since the object's last creation.
pub fn deletion(changes: &[Change]) -> Option<&Change> {
    let last_life = changes.iter().take_while(|change| change.action != Action::Create);
    last_life.filter(|change| change.action == Action::Delete).last()
}

/// The command that undoes a change. An erased history cannot return.
pub fn undo_command(change: &Change) -> Option<String> {
    match change.action {
        Action::Create => Some(format!("xebec undo --change {} --delete-created", change.id)),
        Action::Update | Action::Delete => Some(format!("xebec undo --change {}", change.id)),
        Action::Purge => None,
    }
}

#[cfg(test)]
pub mod tests {
    use serde_json::json;
    use xebec_journal_core::GapCause;

    use super::*;

    pub fn time(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    /// An update by alice of an object in the namespace shop, which is named as `Deployment.apps/web` or `Secret/key`.
    pub fn change(id: i64, at: &str, object: &str) -> Change {
        let (kind, name) = object.split_once('/').unwrap();
        let (kind, group) = kind.split_once('.').unwrap_or((kind, ""));
        let resource = format!("{}s", kind.to_lowercase());
        let object = json!({"group": group, "resource": resource, "kind": kind, "namespace": "shop", "name": name});
        let change = json!({"id": id, "time": at, "author": {"user": "alice"}, "action": "update", "object": object});
        serde_json::from_value(change).unwrap()
    }

    fn gap(revision: i64, until: &str) -> Gap {
        let cause = GapCause::NotRecorded;
        Gap { first_revision: revision, last_revision: revision, since: None, until: time(until), cause }
    }

    fn conditions(query: &str) -> Conditions {
        Conditions::parse("shop", &Parameters::parse(query.as_bytes()))
    }

    #[test]
    fn conditions_survive_their_url() {
        let all = conditions("since=2h&until=14:00&kind=roles&name=a%26b&user=a%2Bb&change=7&unfold=on&continue=9");
        assert_eq!(conditions(all.url().split_once('?').unwrap().1), all);
        assert_eq!(conditions("since=&user=+").url(), "/changes?namespace=shop");
    }

    #[test]
    fn a_relative_time_follows_the_clock() {
        let since = |now| conditions("since=2h").query(time(now), &TimeZone::UTC).unwrap().selection.since;
        assert_eq!(since("2026-01-05T14:00:00Z"), Some(time("2026-01-05T12:00:00Z")));
        assert_eq!(since("2026-01-05T15:00:00Z"), Some(time("2026-01-05T13:00:00Z")));
    }

    #[test]
    fn an_invalid_condition_is_named() {
        for (query, part) in [("since=soon", "\"soon\""), ("change=x", "\"x\""), ("since=1h&until=2h", "later than")] {
            let error = conditions(query).query(time("2026-01-05T14:00:00Z"), &TimeZone::UTC).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn a_namespaces_own_history_is_asked_for_within_it() {
        let url = |resource| Conditions::of_object(&ObjectRef::new(resource, "", "a")).url();
        assert_eq!(url("namespaces"), "/changes?namespace=a&kind=namespaces&name=a");
        assert_eq!(url("nodes"), "/changes?kind=nodes&name=a");
    }

    #[test]
    fn a_continued_page_has_each_gap_once_and_ends_with_its_last_part() {
        let at = "2026-01-05T14:00:00Z";
        let part = |id, next: Option<&str>| ChangeList {
            changes: vec![change(id, at, "Secret/a")],
            next: next.map(str::to_owned),
            gaps: vec![gap(5, at)],
            oldest: None,
        };
        let mut list = part(9, Some("8"));
        append(&mut list, part(3, None));

        assert_eq!((list.changes.len(), list.gaps.len(), list.next), (2, 1, None));
    }

    #[test]
    fn changes_and_gaps_are_grouped_by_the_local_day() {
        let changes = [
            change(9, "2026-01-04T23:00:00Z", "Secret/a"),
            change(7, "2026-01-04T21:00:00Z", "Secret/a"),
            change(2, "2026-01-02T10:00:00Z", "Secret/a"),
        ];
        let gaps = [gap(8, "2026-01-04T22:30:00Z")];
        let days = days(&changes, &gaps, &TimeZone::fixed(jiff::tz::offset(2)));

        let titles: Vec<String> = days.iter().map(|day| day.title(jiff::civil::date(2026, 1, 5))).collect();
        assert_eq!(titles, ["Today, 5 January 2026", "Yesterday, 4 January 2026", "Friday, 2 January 2026"]);
        assert!(matches!(days[0].entries[..], [Entry::Change(_), Entry::Gap(_)]));
    }

    #[test]
    fn the_deletion_of_an_earlier_object_of_the_same_name_is_not_this_ones() {
        use Action::{Create, Delete, Update};
        let found = |actions: &[Action]| {
            let mut changes = Vec::new();
            for (age, action) in (0..).zip(actions) {
                changes.push(Change { action: *action, ..change(9 - age, "2026-01-05T14:00:00Z", "Secret/a") });
            }
            deletion(&changes).map(|change| change.id)
        };

        assert_eq!(found(&[Delete, Update, Delete, Create, Delete]), Some(7));
        assert_eq!(found(&[Update, Create, Delete]), None);
    }
}
