//! `xebec changes`: who changed what, an object as it was, and the purge of an object's history.

use std::num::NonZeroUsize;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use jiff::{Timestamp, civil::Date, tz::TimeZone};
use serde_json::{Value, json};
use xebec_api::url::escape;
use xebec_journal_core::{
    Gap, Selection,
    documents::{Change, ChangeList, ChangesQuery, ObjectQuery, ObjectVersion, PURGE_PATH, PurgeRequest, PurgeResult},
    parse_time,
    text::{change_lines, client_text, consequences_text, object_text, sentence},
};

use super::{
    journal_client::{ClusterFlags, JournalClient, SelectionFlags},
    journal_output::{Screen, Style, confirm, local_time},
    output::OutputFlags,
};

/// Requests of one listing. The server ends each after a few seconds of searching.
const REQUESTS_MAX: usize = 10_000;
/// As wide as `14:03 `.
const INDENT: &str = "      ";
/// The flags that mean nothing for `--at` and `--purge`.
const LISTING_FLAGS: [&str; 7] = ["since", "until", "user", "change", "show_status", "unfold", "limit"];

/// Flags of `xebec changes`.
#[derive(Args)]
pub struct ChangesFlags {
    #[command(flatten)]
    selection: SelectionFlags,
    /// List what controllers and nodes did too, each change by itself
    #[arg(long)]
    unfold: bool,
    /// Show changes of the status too
    #[arg(long)]
    show_status: bool,
    /// Show managedFields and last-applied-configuration too
    #[arg(long)]
    show_managed_fields: bool,
    /// List at most this many changes, newest first [default: 50]
    #[arg(long, value_name = "N")]
    limit: Option<NonZeroUsize>,
    /// Print the object KIND/NAME as it was at this time, in the forms of --since
    #[arg(long, value_name = "TIME", conflicts_with_all = LISTING_FLAGS)]
    at: Option<String>,
    /// Erase all recorded values of the object KIND/NAME, as of a Secret that was stored by mistake
    #[arg(long, conflicts_with_all = LISTING_FLAGS, conflicts_with = "at", conflicts_with = "show_managed_fields")]
    purge: bool,
    /// Purge without asking
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(super) async fn run(flags: ChangesFlags) -> Result<()> {
    ensure!(flags.purge || !flags.yes, "--yes is only for --purge");
    let selection = flags.selection.selection()?;
    let client = flags.cluster.connect().await?;

    if flags.purge {
        purge(&client, selection, &flags).await
    } else if let Some(at) = &flags.at {
        print_object(&client, selection, at, &flags).await
    } else {
        list(&client, selection, &flags).await
    }
}

async fn list(client: &JournalClient, selection: Selection, flags: &ChangesFlags) -> Result<()> {
    let limit = flags.limit.map_or(ChangesQuery::LIMIT_DEFAULT, NonZeroUsize::get);
    let mut query = ChangesQuery {
        selection,
        limit: NonZeroUsize::new(limit),
        next: None,
        unfold: flags.unfold,
        show_status: flags.show_status,
        show_managed_fields: flags.show_managed_fields,
    };
    let mut timeline = Timeline::new(Screen::of_stdout(), Timestamp::now(), TimeZone::system());
    let mut all = ChangeList::default();
    let mut listed = 0;

    for _ in 0..REQUESTS_MAX {
        let page: ChangeList = client.get(&query.url(escape)).await?;
        listed += page.changes.len();
        query.limit = NonZeroUsize::new(limit.saturating_sub(listed));
        query.next.clone_from(&page.next);

        all.next = page.next;
        all.oldest = page.oldest;
        add_gaps(&mut all.gaps, page.gaps);
        if flags.output.is_json() {
            all.changes.extend(page.changes);
        } else {
            for change in &page.changes {
                timeline.add(change);
            }
        }

        if !timeline.screen.flush()? || query.next.is_none() || query.limit.is_none() {
            break;
        }
    }

    if flags.output.is_json() {
        flags.output.print("", &json!(all));
    } else {
        for note in timeline.closing_notes(&all, &query) {
            errln!("{note}");
        }
    }
    warn_of(&all.gaps);
    Ok(())
}

/// Each page names the gaps of the whole selection.
fn add_gaps(known: &mut Vec<Gap>, gaps: Vec<Gap>) {
    for gap in gaps {
        if known.iter().all(|other| other.first_revision != gap.first_revision) {
            known.push(gap);
        }
    }
}

fn warn_of(gaps: &[Gap]) {
    for gap in gaps {
        errln!("warning: {gap}");
    }
}

/// Changes as text, newest first. The date is a heading, unless it is today's.
struct Timeline {
    screen: Screen,
    zone: TimeZone,
    date: Date,
    is_empty: bool,
}

impl Timeline {
    fn new(screen: Screen, now: Timestamp, zone: TimeZone) -> Self {
        Self { screen, date: zone.to_datetime(now).date(), zone, is_empty: true }
    }

    fn add(&mut self, change: &Change) {
        let time = self.zone.to_datetime(change.time);
        if !self.is_empty {
            self.screen.line(Style::Plain, "");
        }
        if time.date() != self.date {
            self.screen.line(Style::Plain, &time.strftime("%A, %Y-%m-%d").to_string());
        }
        self.date = time.date();
        self.is_empty = false;

        let estimate = if change.author.is_none() { " or earlier" } else { "" };
        let mut details = vec![format!("change {} at {}{estimate}", change.id, time.strftime("%H:%M:%S"))];
        details.extend(change.cause.map(|cause| format!("caused by change {cause}")));
        details.extend(change.author.as_ref().map(client_text).filter(|client| !client.is_empty()));

        self.screen.line(Style::Bold, &format!("{} {}", time.strftime("%H:%M"), sentence(change)));
        self.screen.line(Style::Faint, &format!("{INDENT}{}", details.join(", ")));
        if !change.consequences.is_empty() {
            self.screen.line(Style::Plain, &format!("{INDENT}{}", consequences_text(&change.consequences)));
        }
        self.screen.difference(INDENT, &change_lines(change));
    }

    /// What to try next.
    fn closing_notes(&self, list: &ChangeList, query: &ChangesQuery) -> Vec<String> {
        let mut notes = Vec::new();
        if self.is_empty {
            let oldest =
                list.oldest.map(|oldest| format!("; the journal begins at {}", local_time(oldest, &self.zone)));
            notes.push(format!("no changes found{}", oldest.unwrap_or_default()));
            notes.extend((!query.unfold).then(|| "--unfold also lists what controllers did".to_owned()));
        } else {
            notes.push("\nto undo a change: xebec undo --change ID".to_owned());
        }
        notes
            .extend(list.next.is_some().then(|| "older changes may follow: raise --limit, or give --until".to_owned()));
        notes
    }
}

/// The kind and the name of the one object that `flag` is about.
fn one_object(selection: &Selection, flag: &str) -> Result<(String, String)> {
    let object = selection.kind.clone().zip(selection.name.clone());
    object.with_context(|| format!("{flag} needs one object, as in: xebec changes secret/db -n shop {flag}"))
}

async fn print_object(client: &JournalClient, selection: Selection, at: &str, flags: &ChangesFlags) -> Result<()> {
    let (kind, name) = one_object(&selection, "--at")?;
    let (now, zone) = (Timestamp::now(), TimeZone::system());
    let at = parse_time(at, now, &zone)?;
    ensure!(at <= now, "--at {} is in the future", local_time(at, &zone));

    let label = format!("{kind}/{name}");
    let query =
        ObjectQuery { kind, namespace: selection.namespace, name, at, show_managed_fields: flags.show_managed_fields };
    let version: ObjectVersion = client.get(&query.url(escape)).await?;
    warn_of(&version.gaps);

    let at = local_time(at, &zone);
    match (version.object, version.unreadable) {
        (Some(object), _) => flags.output.print(&yaml(&object), &object),
        (None, Some(why)) => bail!("{label} at {at} cannot be shown: {why}"),
        (None, None) if version.gaps.is_empty() => bail!("{label} did not exist at {at}"),
        (None, None) => bail!("the journal knows of no {label} at {at}"),
    }
    Ok(())
}

/// YAML that reads back as the same object when it is printed; where it would not, JSON, which is YAML too.
fn yaml(object: &Value) -> String {
    if !xebec_yaml::is_indentable(object) {
        return object.to_string();
    }

    let is_faithful = |text: &String| {
        xebec_yaml::read(format!("{}\n", text.trim_end()).as_bytes()).is_ok_and(|read| read.value == *object)
    };
    serde_saphyr::to_string(object).ok().filter(is_faithful).unwrap_or_else(|| format!("{object:#}"))
}

async fn purge(client: &JournalClient, selection: Selection, flags: &ChangesFlags) -> Result<()> {
    let (kind, name) = one_object(&selection, "--purge")?;
    let mut request = PurgeRequest { kind, namespace: selection.namespace, name, dry_run: true };
    let plan: PurgeResult = client.post(PURGE_PATH, &request).await?;
    let object = object_text(&plan.object);

    ensure!(
        plan.changes > 0 || plan.exists,
        "the journal has no values of {object}: it was purged already, or its kind, namespace or name is another; \
         xebec changes lists what there is"
    );
    errln!("This erases all recorded values of {object} from each master's journal, so that no undo brings them back.");
    errln!("Changes that {} has values of: {}. Who made them, and when, stays.", client.server, plan.changes);
    errln!("Backups keep their copies until they expire. If it held a credential, revoke that.");
    if plan.exists {
        errln!(
            "warning: it still exists, and its next change records its present value again; delete or correct it first"
        );
    }
    if !flags.yes {
        confirm("Purge it?")?;
    }

    request.dry_run = false;
    let result: PurgeResult = client.post(PURGE_PATH, &request).await?;
    flags.output.print(&format!("purged the history of {object}"), &json!(result));
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: ChangesFlags,
    }

    #[test]
    fn flags_that_would_be_ignored_are_rejected() {
        let parse = |line: &str| Line::try_parse_from(["changes"].into_iter().chain(line.split(' ')));
        assert!(parse("secret/a -n shop --purge --yes -o json").unwrap().flags.yes);

        for line in ["secret/a --at 1h --since 2h", "secret/a --purge --user bob", "secret/a --purge --at 1h"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn a_timeline_has_local_times_and_a_heading_for_each_earlier_day() {
        let changes = json!([
            {
                "id": 9,
                "time": "2026-01-05T12:03:07Z",
                "author": {"user": "alice", "userAgent": "kubectl/v1.35.0 (linux/amd64)", "address": "10.0.0.7"},
                "action": "delete",
                "object": {"resource": "namespaces", "kind": "Namespace", "name": "shop"},
                "consequences": [{"action": "delete", "resource": "pods", "objects": 41}],
            },
            {
                "id": 7,
                "time": "2026-01-04T21:59:00Z",
                "author": null,
                "action": "update",
                "object": {"resource": "secrets", "kind": "Secret", "namespace": "shop", "name": "db"},
                "differences": [{"path": ["data", "password"], "before": "hidden", "after": "absent"}],
            },
        ]);
        let now = "2026-01-05T13:00:00Z".parse().unwrap();
        let mut timeline = Timeline::new(Screen::new(false), now, TimeZone::fixed(jiff::tz::offset(2)));
        for change in serde_json::from_value::<Vec<Change>>(changes).unwrap() {
            timeline.add(&change);
        }

        let expected = [
            "14:03 alice deleted the namespace shop, and with it 41 objects",
            "      change 9 at 14:03:07, kubectl/v1.35.0 from 10.0.0.7",
            "      deleted pods: 41",
            "",
            "Sunday, 2026-01-04",
            "23:59 an unknown user changed the secret shop/db",
            "      change 7 at 23:59:00 or earlier",
            "      - data.password: (hidden)",
        ];
        assert_eq!(timeline.screen.take().lines().collect::<Vec<_>>(), expected);
    }
}
