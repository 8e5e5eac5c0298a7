//! `xebec undo`: prints the plan that the API server makes, asks, and has it carried out.
//!
//! The server keeps no state, so a request that fails is sent again, and may reach another master. The command ends with a request
//! that finds nothing left to do.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use jiff::tz::TimeZone;
use serde_json::json;
use tokio::time::{Instant, sleep};
use xebec_journal_core::{
    documents::{
        Conflict, ConflictPolicy, Loss, LossReason, REASON_PLAN_CHANGED, Repetition, StepAction, UNDO_PATH,
        UndoOptions, UndoPlan, UndoRequest, UndoResponse, UndoResult,
    },
    text::{client_text, difference_lines, user_text},
};

use super::{
    journal_client::{ClusterFlags, JournalClient, Rejected, SelectionFlags},
    journal_output::{Screen, Style, confirm, local_time},
    output::OutputFlags,
};

/// How long a request is sent again. A master's failover takes seconds, and its restart about a minute.
const PATIENCE: Duration = Duration::from_secs(180);
/// The same for the plan, where a wrong address is the likelier cause.
const PLAN_PATIENCE: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Time after the last write in which a controller, or the client that made the mistake, would write against it.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Requests of one undo. Each writes for up to 15 s.
const REQUESTS_MAX: usize = 1000;
/// Requests in a row that write nothing, and have steps left.
const IDLE_REQUESTS_MAX: usize = 5;
const INDENT: &str = "      ";

/// Flags of `xebec undo`.
#[derive(Args)]
pub struct UndoFlags {
    #[command(flatten)]
    selection: SelectionFlags,
    /// Carry out the plan without asking
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    /// Print the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Delete the objects that the selected changes created
    #[arg(long)]
    delete_created: bool,
    /// Give ServiceAccounts and token Secrets their old UIDs, and restore bootstrap tokens: revoked tokens work again
    #[arg(long)]
    keep_service_account_uids: bool,
    /// Overwrite the later changes that the plan lists as conflicts, and delete objects that are in the way
    #[arg(long)]
    overwrite: bool,
    /// Go ahead although the journal lacks a part of the time from the selection's beginning until now
    #[arg(long)]
    allow_gaps: bool,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
}

impl UndoFlags {
    fn request(&self) -> Result<UndoRequest> {
        let selection = self.selection.selection()?;
        ensure!(
            selection.since.is_some() || selection.change.is_some(),
            "say what to undo, with --since TIME or --change ID; xebec changes lists the changes"
        );

        let options = UndoOptions {
            delete_created: self.delete_created,
            keep_service_account_uids: self.keep_service_account_uids,
            conflicts: if self.overwrite { ConflictPolicy::Overwrite } else { ConflictPolicy::Keep },
            allow_gaps: self.allow_gaps,
        };
        Ok(UndoRequest { selection, options, digest: None, id: None })
    }

    fn check(&self, plan: &UndoPlan) -> Result<()> {
        ensure!(
            plan.gaps.is_empty() || self.allow_gaps,
            "nothing was changed: the journal has a gap, so the plan may lack changes; begin later, or give --allow-gaps"
        );

        // A finished undo that is run again finds its objects unchanged.
        if plan.steps.is_empty() && plan.steps_omitted + plan.unchanged == 0 {
            ensure!(!leaves_something(plan), "nothing could be undone");
            let is_empty = plan.kept_creations.is_empty() && plan.ignored.derived == 0;
            ensure!(!is_empty, "the journal has no such change to undo");
        }

        // A command that is repeated would, once the mistake is older than its --since, find only its own first run.
        if let Some(change) = plan.reversed_undo
            && self.yes
            && self.selection.is_relative()
        {
            bail!(
                "nothing was changed: this would take back an earlier undo; to go on with that undo, give --since as a time of \
                 day, and to take it back, give --change {change}"
            );
        }
        Ok(())
    }
}

pub(super) async fn run(flags: UndoFlags) -> Result<()> {
    let mut request = flags.request()?;
    let client = flags.cluster.connect().await?;
    let UndoResponse { plan, .. } = send(&client, &request, PLAN_PATIENCE).await?;

    let screen = if flags.output.is_json() { Screen::new(false) } else { Screen::of_stdout() };
    let mut report = Report { screen, zone: TimeZone::system() };
    // With its date: a time of day that is still ahead is yesterday's.
    if let Some(since) = request.selection.since {
        let since = since.to_zoned(report.zone.clone());
        report.line(&format!("Selected since {}.", since.strftime("%F %T %Z")));
    }
    report.plan(&plan);
    let count = plan.steps.len() + plan.steps_omitted;
    if count == 0 {
        report.nothing_to_undo(&plan);
    } else if flags.dry_run {
        report.line("Dry run: nothing was changed.");
    }

    let checked = if flags.dry_run { Ok(()) } else { flags.check(&plan) };
    if count == 0 || flags.dry_run {
        return report.print(flags.output, Some(&UndoResponse { plan, result: None })).and(checked);
    }
    report.print(flags.output, None)?;

    checked?;
    if !flags.yes {
        confirm(&format!("Undo this through {}?", client.server))?;
    }

    request.digest = Some(plan.digest.clone());
    let (result, last) = carry_out(&client, &request).await?;
    let verdict = report.result(&plan, &last, &result);
    report.print(flags.output, Some(&UndoResponse { plan, result: Some(result) }))?;
    verdict
}

/// Sends a request until a server has dealt with it.
async fn send(client: &JournalClient, request: &UndoRequest, patience: Duration) -> Result<UndoResponse> {
    let deadline = Instant::now() + patience;
    let mut is_announced = false;
    loop {
        let error = match client.post(UNDO_PATH, request).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };

        let code = error.downcast_ref::<Rejected>().map(|rejected| rejected.code);
        if code == Some(403) {
            return Err(error.context("an undo needs an administrator, who may do everything to every resource"));
        }

        let may_pass = code.is_none_or(|code| matches!(code, 429 | 502..=504));
        if !may_pass || Instant::now() >= deadline {
            return Err(error);
        }
        if !is_announced {
            errln!("{error:#}; trying again for up to {} s", patience.as_secs());
            is_announced = true;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Returns the sum of all results, and the plan that the last request began with.
async fn carry_out(client: &JournalClient, request: &UndoRequest) -> Result<(UndoResult, UndoPlan)> {
    let mut total = UndoResult::default();
    let mut idle_requests = 0;
    let mut has_settled = false;

    for _ in 0..REQUESTS_MAX {
        let UndoResponse { plan, result } = send(client, request, PATIENCE).await.map_err(interrupted)?;
        let result = result.context("the API server has only planned the undo")?;
        let is_idle = result.done == 0;
        add(&mut total, result);

        if total.remaining > 0 {
            idle_requests = if is_idle { idle_requests + 1 } else { 0 };
            if idle_requests == IDLE_REQUESTS_MAX {
                return Ok((total, plan));
            }
            errln!("{} written, {} to go", total.done, total.remaining);
        } else if has_settled || !total.failures.is_empty() {
            return Ok((total, plan));
        } else {
            sleep(SETTLE_TIME).await;
            has_settled = true;
        }
    }
    bail!("the undo has not ended after {REQUESTS_MAX} requests; run the same command again to do the rest")
}

fn interrupted(error: anyhow::Error) -> anyhow::Error {
    if error.downcast_ref::<Rejected>().is_some_and(|rejected| rejected.reason == REASON_PLAN_CHANGED) {
        return error.context("the cluster has changed; run the same command again to see the new plan");
    }
    error.context("the undo may be partly done; run the same command again to do the rest")
}

/// A step that has failed is tried again by each request.
fn add(total: &mut UndoResult, next: UndoResult) {
    total.id = next.id;
    total.change = total.change.or(next.change);
    total.done += next.done;
    total.remaining = next.remaining;
    total.repetitions = next.repetitions;

    for failure in next.failures {
        if !total.failures.contains(&failure) {
            total.failures.push(failure);
        }
    }
    for loss in next.losses {
        if !total.losses.contains(&loss) {
            total.losses.push(loss);
        }
    }
}

/// Whether a later change stays, or an object does not return.
fn leaves_something(plan: &UndoPlan) -> bool {
    let lacks_volume =
        |loss: &Loss| matches!(loss.reason, LossReason::VolumeTaken { .. } | LossReason::VolumeGone { .. });
    plan.conflicts.iter().any(|conflict| !conflict.is_overwritten)
        || plan.losses.iter().any(|loss| lacks_volume(loss) || plan.steps.iter().all(|step| step.object != loss.object))
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The text for a person. With `-o json` it goes to standard error.
struct Report {
    screen: Screen,
    zone: TimeZone,
}

impl Report {
    fn print(&mut self, output: OutputFlags, document: Option<&UndoResponse>) -> Result<()> {
        if !output.is_json() {
            // A reader that has gone away does not stop an undo that was asked for.
            return self.screen.flush().map(drop);
        }

        errln!("{}", self.screen.take().trim_end());
        if let Some(document) = document {
            output.print("", &json!(document));
        }
        Ok(())
    }

    fn line(&mut self, text: &str) {
        self.screen.line(Style::Plain, text);
    }

    fn section(&mut self, heading: &str, items: impl IntoIterator<Item = String>) {
        for (index, item) in items.into_iter().enumerate() {
            if index == 0 {
                self.screen.line(Style::Bold, heading);
            }
            self.line(&format!("  {item}"));
        }
    }

    fn omitted(&mut self, fields: usize) {
        if fields > 0 {
            self.line(&format!("{INDENT}  and {}", counted(fields, "more field")));
        }
    }

    fn plan(&mut self, plan: &UndoPlan) {
        if !plan.steps.is_empty() {
            self.screen
                .line(Style::Bold, &format!("Plan, in {}:", counted(plan.steps.len() + plan.steps_omitted, "step")));
        }
        for step in &plan.steps {
            let (style, verb) = match step.action {
                StepAction::Restore => (Style::Plain, "restore"),
                StepAction::CancelDeletion => (Style::Plain, "cancel the deletion of"),
                StepAction::Revert => (Style::Plain, "revert"),
                StepAction::Delete => (Style::Removed, "delete"),
            };
            self.screen.line(style, &format!("  {verb} {}", step.object));
            self.screen.difference(INDENT, &difference_lines(&step.differences));
            self.omitted(step.differences_omitted);
        }
        if plan.steps_omitted > 0 {
            self.line(&format!("  and {}", counted(plan.steps_omitted, "more step")));
        }

        self.conflicts(plan.conflicts.iter());
        self.losses(&plan.losses);
        let kept = plan.kept_creations.iter().map(ToString::to_string);
        self.section("Created, and kept without --delete-created:", kept);
        let restored = plan.restored_creations.iter().map(ToString::to_string);
        self.section("Created and deleted within the selection, and restored without --delete-created:", restored);
        self.warnings(plan);
        self.section("Gaps in the journal:", plan.gaps.iter().map(ToString::to_string));
        self.repetitions(&plan.repetitions);
    }

    fn warnings(&mut self, plan: &UndoPlan) {
        if let Some(change) = plan.reversed_undo {
            self.screen.line(Style::Bold, &format!("This takes back an earlier undo, change {change}."));
        }
        if plan.ignored.cluster_scoped > 0 {
            let changes = counted(plan.ignored.cluster_scoped, "change");
            let text = format!(
                "{changes} of cluster-scoped objects by the same users; select with --user in place of --namespace"
            );
            self.section("Not selected:", [text]);
        }
    }

    fn conflicts<'a>(&mut self, conflicts: impl Iterator<Item = &'a Conflict>) {
        let (overwritten, kept): (Vec<&Conflict>, Vec<&Conflict>) = conflicts.partition(|it| it.is_overwritten);
        for (heading, conflicts) in [
            ("Conflicts with later changes, which are overwritten:", overwritten),
            ("Conflicts with later changes, which stay without --overwrite:", kept),
        ] {
            if !conflicts.is_empty() {
                self.screen.line(Style::Bold, heading);
            }
            for conflict in conflicts {
                let what = if conflict.differences.is_empty() && conflict.differences_omitted == 0 {
                    "deleted, replaced or used"
                } else {
                    "edited"
                };
                let when = conflict
                    .time
                    .zip(conflict.change)
                    .map(|(time, id)| format!(" at {} (change {id})", local_time(time, &self.zone)));

                let user = user_text(conflict.author.as_ref());
                self.line(&format!("  {}: {what} by {user}{}", conflict.object, when.unwrap_or_default()));
                self.screen.difference(INDENT, &difference_lines(&conflict.differences));
                self.omitted(conflict.differences_omitted);
            }
        }
    }

    fn losses(&mut self, losses: &[Loss]) {
        let items = losses.iter().map(|loss| format!("{}: {}", loss.object, loss.reason));
        self.section("What cannot return, or may not:", items);
    }

    fn repetitions(&mut self, repetitions: &[Repetition]) {
        let zone = self.zone.clone();
        let item = |Repetition { author, time, object, objects }: &Repetition| {
            let others =
                if *objects > 1 { format!(" and {}", counted(objects - 1, "other object")) } else { String::new() };
            let (user, client) = (user_text(Some(author)), client_text(author));
            format!("{user} ({client}), last at {}: {object}{others}", local_time(*time, &zone))
        };
        let heading = "These clients repeated the change after it was undone. Stop them, or correct their source:";
        self.section(heading, repetitions.iter().map(item));
    }

    fn nothing_to_undo(&mut self, plan: &UndoPlan) {
        let ignored = plan.ignored;
        let reasons = [
            (plan.unchanged, "object", "already as before the selected changes"),
            (plan.conflicts.len() + plan.losses.len() + plan.kept_creations.len(), "item", "listed above"),
            (ignored.derived, "deleted object", "left to controllers, which make them again"),
            (ignored.earlier_deletions, "deletion", "begun before the selection; give an earlier --since"),
            (ignored.control_plane, "change", "made by controllers or nodes; select them with --change or --user"),
        ];

        let found = reasons.into_iter().filter(|(count, ..)| *count > 0);
        let mut items: Vec<String> =
            found.map(|(count, noun, why)| format!("{}: {why}", counted(count, noun))).collect();
        if items.is_empty() {
            items.push(
                "The selection has no change, but for those of a status. xebec changes lists what there is.".into(),
            );
        }
        self.section("Nothing to undo:", items);
    }

    /// Says what the `last` plan and the result add to the `confirmed` one. Fails unless the undo is complete.
    fn result(&mut self, confirmed: &UndoPlan, last: &UndoPlan, result: &UndoResult) -> Result<()> {
        let is_known = |conflict: &Conflict| {
            confirmed.conflicts.iter().any(|known| known.object == conflict.object && known.change == conflict.change)
        };
        self.line("");
        self.conflicts(last.conflicts.iter().filter(|conflict| !is_known(conflict)));

        let mut losses = result.losses.clone();
        losses.extend(last.losses.iter().filter(|loss| !result.losses.contains(loss)).cloned());
        losses.retain(|loss| !confirmed.losses.contains(loss));
        self.losses(&losses);

        // The plan has named those of an earlier undo.
        let mut repetitions = result.repetitions.clone();
        repetitions
            .retain(|it| !confirmed.repetitions.iter().any(|known| known.time >= it.time && known.author == it.author));
        self.repetitions(&repetitions);
        self.section(
            "Failed:",
            result.failures.iter().map(|failure| format!("{}: {}", failure.object, failure.message)),
        );

        let is_complete = result.failures.is_empty() && result.remaining == 0 && repetitions.is_empty();
        if is_complete {
            let but = if leaves_something(confirmed) || leaves_something(last) {
                ", but for the conflicts and losses above"
            } else {
                ""
            };
            self.screen.line(Style::Bold, &format!("Undone{but}. Pods are left to their controllers."));
        }
        if let Some(change) = result.change {
            let revives = |action| matches!(action, StepAction::Restore | StepAction::CancelDeletion);
            let flag = if confirmed.steps.iter().any(|step| revives(step.action)) { " --delete-created" } else { "" };
            self.line(&format!("To undo this undo: xebec undo --change {change}{flag}"));
        }

        ensure!(result.failures.is_empty(), "{} failed", counted(result.failures.len(), "step"));
        ensure!(
            result.remaining == 0,
            "{} could not be written; run the same command again",
            counted(result.remaining, "step")
        );
        ensure!(repetitions.is_empty(), "the change was made again; stop that client, and undo with --overwrite");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn report() -> Report {
        Report { screen: Screen::new(false), zone: TimeZone::UTC }
    }

    fn plan(document: Value) -> UndoPlan {
        serde_json::from_value(document).unwrap()
    }

    fn secret() -> Value {
        json!({"kind": "Secret", "namespace": "shop", "name": "db"})
    }

    #[test]
    fn a_plan_shows_its_steps_conflicts_and_losses() {
        let difference = json!({"path": ["data", "a"], "before": "hidden", "after": "absent"});
        let mut report = report();
        report.plan(&plan(json!({
            "steps": [{"action": "revert", "object": secret(), "differences": [difference]}],
            "conflicts": [{"object": secret(), "differences": [difference], "change": 7, "time": "2026-01-05T14:00:00Z",
                "author": {"user": "bob"}, "isOverwritten": false}],
            "losses": [{"object": secret(), "reason": "tokensRevoked"}],
        })));

        let expected = [
            "Plan, in 1 step:",
            "  revert Secret shop/db",
            "      - data.a: (hidden)",
            "Conflicts with later changes, which stay without --overwrite:",
            "  Secret shop/db: edited by bob at 2026-01-05 14:00:00 (change 7)",
            "      - data.a: (hidden)",
            "What cannot return, or may not:",
            "  Secret shop/db: it gets a new UID, so its tokens stay invalid",
        ];
        assert_eq!(report.screen.take().lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn nothing_to_undo_says_why() {
        let mut report = report();
        report.nothing_to_undo(&plan(json!({"ignored": {"earlierDeletions": 2}})));
        assert!(report.screen.take().contains("2 deletions: begun before the selection"));

        report.nothing_to_undo(&UndoPlan::default());
        assert!(report.screen.take().contains("has no change"));
    }

    #[test]
    fn a_selection_without_changes_fails_and_a_repeated_undo_does_not() {
        let command = UndoFlags::augment_args(clap::Command::new("undo"));
        let matches = command.get_matches_from(["undo", "--namespace=mistyped", "--since=1h", "--yes"]);
        let flags = <UndoFlags as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();

        assert!(flags.check(&UndoPlan::default()).is_err());
        flags.check(&plan(json!({"unchanged": 1}))).unwrap();
    }

    #[test]
    fn an_object_that_stays_deleted_is_not_called_undone() {
        let last = plan(json!({"losses": [{"object": secret(), "reason": "nameInUse"}]}));
        let mut report = report();
        report.result(&last, &last, &UndoResult::default()).unwrap();
        assert!(report.screen.take().contains("Undone, but for"));
    }

    #[test]
    fn only_a_complete_undo_is_reported_as_done() {
        let confirmed = plan(json!({"steps": [{"action": "restore", "object": secret()}]}));
        let repetition =
            json!({"author": {"user": "argo"}, "time": "2026-01-05T14:00:00Z", "object": secret(), "objects": 1});

        for (result, is_done) in [
            (json!({"change": 9}), true),
            (json!({"change": 9, "remaining": 1}), false),
            (json!({"change": 9, "failures": [{"object": secret(), "message": "immutable"}]}), false),
            (json!({"change": 9, "repetitions": [repetition]}), false),
        ] {
            let mut report = report();
            let verdict = report.result(&confirmed, &UndoPlan::default(), &serde_json::from_value(result).unwrap());

            let text = report.screen.take();
            assert_eq!((verdict.is_ok(), text.contains("Undone.")), (is_done, is_done), "{text}");
            assert!(text.contains("xebec undo --change 9 --delete-created"), "{text}");
        }
    }
}
