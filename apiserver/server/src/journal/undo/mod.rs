//! Undoing changes. [`xebec_journal_core::undo`] decides; here the journal and the store are read, and the steps are written.
//!
//! A request plans, writes, and plans again until nothing is left, since controllers may still be deleting what belongs to the
//! selection. So the last plan confirms the result. No state outlives a request: any API server continues an undo from its digest.

mod deletion;
mod gathering;
mod planning;
mod progress;
mod transaction;
mod write;

use super::{Journal, Resources};
use crate::storage::Pipeline;
use gathering::Gathered;
use progress::Progress;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use xebec_api::Status;
use xebec_journal_core::documents::{
    ConflictPolicy, REASON_PLAN_CHANGED, StepAction, UndoPlan, UndoRequest, UndoResponse, UndoResult,
};
use xebec_journal_core::undo::{Digest, Plan, Terms};
use xebec_journal_core::{Author, Bounds, GapCause, Selection};

/// Time after which a request begins no further transaction.
const WRITING_MAX: Duration = Duration::from_secs(15);
/// Plans that one request carries out.
const ROUNDS_MAX: usize = 8;
const ID_BYTES_MAX: usize = 64;

/// Undos that this process works on at once. Each holds up to [`gathering::BYTES_MAX`].
static RUNNING: Semaphore = Semaphore::const_new(2);

/// One request's work.
struct Undo<'a> {
    journal: &'a Journal,
    pipeline: &'a Pipeline,
    resources: Arc<Resources>,
    selection: Selection,
    terms: Terms,
    author: Arc<Author>,
    gathered: Gathered,
}

/// Plans an undo, and with a digest carries it out. The caller has checked that `author` is an administrator.
///
/// # Errors
/// 400 for an invalid request; 409 if the plan has changed or has gaps; 413 if it is too large. After any other error, a part may
/// have been written, and the same request continues it.
pub async fn run(
    journal: &Journal,
    pipeline: &Pipeline,
    author: Author,
    request: UndoRequest,
) -> Result<UndoResponse, Status> {
    let confirmed = check(&request)?;
    let UndoRequest { selection, options, digest, id } = request;
    let _turn = RUNNING.acquire().await.expect("the semaphore is never closed");

    let view = journal.catch_up().await?;
    let resources = Resources::now(&pipeline.objects).await;
    let prefix = selection.kind.as_deref().map(|kind| resources.find(kind)).transpose()?.map(|found| found.prefix);
    let horizon = confirmed.as_ref().map_or(view.last_revision(), |confirmed| confirmed.horizon);

    // A request that is sent again after a lost response belongs to the same undo.
    let id = id.or(digest).unwrap_or_default();
    let mut undo = Undo {
        journal,
        pipeline,
        resources,
        gathered: Gathered::new(&selection, prefix.unwrap_or_default(), horizon),
        selection,
        terms: Terms { options, horizon },
        author: Arc::new(Author { undo: id, ..author }),
    };

    let plan = undo.plan(&view).await?;
    let document = plan.document.clone();
    let Some(confirmed) = confirmed else { return Ok(UndoResponse { plan: document, result: None }) };
    undo.check_gaps(&document)?;
    if confirmed.to_string() != document.digest || horizon > view.last_revision() || undo.has_unseen_conflict(&document)
    {
        return Err(plan_changed());
    }

    drop(view);
    let result = Box::pin(undo.carry_out(plan)).await?;
    Ok(UndoResponse { plan: document, result: Some(result) })
}

/// Returns the digest, if the request has one.
fn check(request: &UndoRequest) -> Result<Option<Digest>, Status> {
    let selection = &request.selection;
    selection.validate().map_err(|error| Status::bad_request(error.to_string()))?;
    if selection.since.is_none() && selection.change.is_none() {
        return Err(Status::bad_request("an undo needs a beginning: give a time (since) or a change"));
    }

    let is_valid =
        |id: &String| (1..=ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
    if request.id.as_ref().is_some_and(|id| !is_valid(id)) {
        return Err(Status::bad_request(format!("an id has 1 to {ID_BYTES_MAX} visible ASCII characters")));
    }
    request.digest.as_deref().map(|digest| Digest::parse(digest).ok_or_else(plan_changed)).transpose()
}

fn plan_changed() -> Status {
    Status::failure(409, REASON_PLAN_CHANGED, "the plan is no longer the one that was confirmed; plan again")
}

impl Undo<'_> {
    /// From the selection's beginning until now: a later change may be a conflict.
    fn bounds(&self) -> Bounds {
        Bounds { until: None, ..self.selection.bounds() }
    }

    fn check_gaps(&self, plan: &UndoPlan) -> Result<(), Status> {
        if self.terms.options.allow_gaps {
            return Ok(());
        }

        if let Some(gap) = plan.gaps.iter().find(|gap| gap.cause != GapCause::Behind) {
            return Err(Status::failure(409, "Conflict", format!("{gap}; begin later, or allow gaps")));
        }
        match plan.gaps.first() {
            Some(gap) => Err(Status::service_unavailable(gap.to_string()).with_retry_after_seconds(1)),
            None => Ok(()),
        }
    }

    /// Whether the user wants conflicts overwritten, and would want to see another before anything is written.
    fn has_unseen_conflict(&self, plan: &UndoPlan) -> bool {
        self.terms.options.conflicts == ConflictPolicy::Overwrite
            && self.gathered.first_own_change.is_none()
            && plan.conflicts.iter().any(|conflict| conflict.change > Some(self.terms.horizon))
    }

    async fn carry_out(&mut self, mut plan: Plan) -> Result<UndoResult, Status> {
        let deadline = Instant::now() + WRITING_MAX;
        let mut progress = Progress::new(&self.author.undo, &plan.document);

        let mut rounds = 0;
        loop {
            let mut steps = progress.pending(&plan);
            if steps.is_empty() || rounds == ROUNDS_MAX || (rounds > 0 && Instant::now() >= deadline) {
                return Ok(progress.finish(&plan, steps.len(), self.gathered.first_own_change));
            }
            if let Some(last) = steps.iter().rposition(|step| step.changes_plan) {
                steps.truncate(last + 1);
            }

            let mut rest = &steps[..];
            while let Some(step) = rest.first() {
                let taken = match step.action {
                    StepAction::Delete => self.delete(step, &mut progress).await.map(|()| 1)?,
                    _ => self.commit_first(rest, &plan, &mut progress).await?,
                };
                rest = &rest[taken..];
                if taken == 0 || Instant::now() >= deadline {
                    break;
                }
            }

            let view = self.journal.catch_up().await?;
            plan = self.plan(&view).await?;
            self.check_gaps(&plan.document)?;
            rounds += 1;
        }
    }
}
