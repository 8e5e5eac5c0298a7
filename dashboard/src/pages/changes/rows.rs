//! Changes and gaps as the rows of a timeline.

use jiff::{Timestamp, Zoned};
use maud::{Html, html};
use xebec_journal_core::{
    Action, Author, Gap, GapCause,
    documents::{Change, FieldDifference},
    text::{cause_text, past_tense, verb},
};

use crate::{
    client::Permission,
    model::{
        field_lines::{self, Line},
        health::Health,
        history::{self, Conditions, Entry},
        text::{counted, number},
        url::ObjectRef,
    },
    pages::view::View,
};

/// Fields that are shown of a change, but on its own page.
const FIELDS_SHOWN_MAX: usize = 6;
/// Lines that are shown of a value.
const LINES_SHOWN_MAX: usize = 10;
/// The same on the change's own page.
const OWN_PAGE_LINES_MAX: usize = 200;

/// What the rows of one card share.
pub struct Rows<'a> {
    view: &'a View,
    /// Begins the id of each row, since a change may stand in two cards.
    card: &'static str,
    may_undo: bool,
}

impl<'a> Rows<'a> {
    pub async fn new(view: &'a View, card: &'static str) -> Self {
        Self { view, card, may_undo: view.user.may(Permission::everything()).await }
    }

    fn local(&self, time: Timestamp) -> Zoned {
        time.to_zoned(self.view.zone.clone())
    }

    /// `5 Jan, 14:03:12`.
    pub fn moment(&self, time: Timestamp) -> Html {
        html! { time datetime=(time) title=(format!("{time:.0}")) { (self.local(time).strftime("%-d %b, %H:%M:%S")) } }
    }

    pub fn days(&self, changes: &[Change], gaps: &[Gap]) -> Html {
        let today = self.local(self.view.now).date();
        html! {
            @for day in history::days(changes, gaps, &self.view.zone) {
                h3.group { (day.title(today)) }
                ol.changes { @for entry in &day.entries { (self.entry(*entry)) } }
            }
        }
    }

    fn entry(&self, entry: Entry<'_>) -> Html {
        match entry {
            Entry::Change(change) => self.change(change, &self.time_of_day(change.time)),
            Entry::Gap(gap) => self.gap(gap),
        }
    }

    fn time_of_day(&self, time: Timestamp) -> String {
        self.local(time).strftime("%H:%M:%S").to_string()
    }

    /// `when` stands before it. The id keeps its consequences unfolded while newer rows arrive.
    pub fn change(&self, change: &Change, when: &str) -> Html {
        let object = &change.object;
        let id =
            format!("{}/{}/{}/{}/{}", self.card, change.id, object.qualified_resource(), object.namespace, object.name);
        let (health, sign) = match change.action {
            Action::Create => (Health::Healthy, "+"),
            Action::Update => (Health::Progressing, "~"),
            Action::Delete => (Health::Failed, "−"),
            Action::Purge => (Health::Neutral, "×"),
        };

        html! {
            li.change.(health.class()) id=(id) {
                time datetime=(change.time) title=(format!("{:.0}", change.time)) { (when) }
                span.sign aria-hidden="true" { (sign) }
                div {
                    header {
                        div { p { (sentence(change)) } p.origin { (self.origin(change)) } }
                        (self.undo(change))
                    }
                    (self.differences(change))
                    (self.consequences(change))
                }
            }
        }
    }

    pub fn gap(&self, gap: &Gap) -> Html {
        html! {
            li.change.warning id=(format!("{}/gap/{}", self.card, gap.first_revision)) {
                time datetime=(gap.until) { (self.time_of_day(gap.until)) }
                span.sign aria-hidden="true" { "?" }
                div { p.notice {
                    strong { "Gap. " }
                    @if let Some(since) = gap.since { "Changes from " (self.moment(since)) " to " } @else { "Changes before " }
                    (self.moment(gap.until)) " are unknown: " (gap_cause(&gap.cause)) "."
                } }
            }
        }
    }

    /// The page of one change, with what it caused.
    fn url(&self, id: i64) -> String {
        Conditions { unfold: true, ..Conditions::of_change(id, &self.view.namespace) }.url()
    }

    fn origin(&self, change: &Change) -> Html {
        html! {
            @if let Some(author) = &change.author { (client(author)) } @else { "The author was not recorded, and the time is an estimate" }
            " · " a href=(self.url(change.id)) { "change " (change.id) }
            @if let (Some(id), Some(cause)) = (change.cause, &change.caused_by) {
                ", because " a href=(self.url(id)) { (cause_text(cause)) }
            }
        }
    }

    fn undo(&self, change: &Change) -> Html {
        match history::undo_command(change) {
            Some(command) if self.may_undo => {
                html! { div.undo { code { (command) } button type="button" data-copy=(command) { "Copy" } } }
            }
            _ => html! {},
        }
    }

    fn differences(&self, change: &Change) -> Html {
        let has_own_page = self.view.query.get("change") == change.id.to_string();
        let all = change.differences.len();
        let shown = if has_own_page { all } else { all.min(FIELDS_SHOWN_MAX) };
        let lines_max = if has_own_page { OWN_PAGE_LINES_MAX } else { LINES_SHOWN_MAX };
        let more = counted(all - shown + change.differences_omitted, "more field");

        html! {
            @if shown > 0 { div.diff { @for field in change.differences.iter().take(shown) { (difference(field, lines_max)) } } }
            @if shown < all {
                p { a href=(self.url(change.id)) { (more) } }
            } @else if change.differences_omitted > 0 {
                p.muted { "The response had no space for " (more) "." }
            }
            @if let Some(reason) = change.unreadable { p.muted { "Its fields are unknown: " (reason) "." } }
        }
    }

    fn consequences(&self, change: &Change) -> Html {
        let objects: usize = change.consequences.iter().map(|consequence| consequence.objects).sum();
        html! {
            @if objects > 0 { details {
                summary { "and with it " @if change.may_have_more_consequences { "at least " } (counted(objects, "object")) }
                ul.consequences {
                    @for consequence in &change.consequences {
                        li { span.chip { (consequence.resource) ": " (number(consequence.objects)) " " (past_tense(consequence.action)) } " " }
                    }
                    li { a href=(self.url(change.id)) { "List them" } }
                }
            } }
        }
    }
}

fn sentence(change: &Change) -> Html {
    let object = &change.object;
    let page = ObjectRef::new(&object.qualified_resource(), &object.namespace, &object.name);
    let user = change.author.as_ref().map_or("Someone", |author| author.user.as_str());
    html! { strong { (user) } " " (verb(change.author.as_ref(), change.action)) " " a href=(page) { (object) } }
}

/// The client is the first word of its `User-Agent`.
fn client(author: &Author) -> Html {
    html! {
        span title=(author.user_agent) { (author.user_agent.split_whitespace().next().unwrap_or("unknown client")) }
        @if !author.address.is_empty() { " · " (author.address) }
        @if !author.impersonator.is_empty() { " · impersonated by " strong { (author.impersonator) } }
        @if !author.undo.is_empty() { " · part of an undo" }
    }
}

fn gap_cause(cause: &GapCause) -> String {
    match cause {
        GapCause::BeforeStart => "the journal begins then".to_owned(),
        GapCause::NotRecorded => "they were not recorded".to_owned(),
        GapCause::Damaged { segment } => format!("the segment {segment} is damaged"),
        GapCause::Missing { segment } => format!("the segment {segment} is missing"),
        GapCause::Behind => "recording has fallen behind".to_owned(),
    }
}

fn difference(field: &FieldDifference, lines_max: usize) -> Html {
    html! {
        pre {
            span.field { (field.path) }
            @for line in field_lines::lines(field, lines_max) {
                @match line {
                    Line::Removed(text) => del { "- " (text) },
                    Line::Added(text) => ins { "+ " (text) },
                    Line::Omitted(count) => span.muted { "  and " (counted(count, "more line")) },
                }
            }
        }
    }
}
