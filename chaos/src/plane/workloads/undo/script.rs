//! The writes of a round, drawn from the client's seed.

use rand::{RngExt as _, rngs::StdRng};
use xebec_chaos_core::checks::undo::Edits;

use super::subjects::Subject;

/// Edits of one kind in a round, at most.
const EDITS_MAX: usize = 3;
/// Created in this order.
const APPLICATION: [Subject; 7] = [
    Subject::Namespace,
    Subject::Owner,
    Subject::Dependent,
    Subject::Secret,
    Subject::Service,
    Subject::Deployment,
    Subject::Obsolete,
];
const CUSTOM_RESOURCES: [Subject; 3] = [Subject::Crd, Subject::CustomResource(1), Subject::CustomResource(2)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    Edit,
    DeleteNamespace,
    Apply,
    DeleteCrd,
    DeleteObjects,
    DeleteWatched,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Request {
    Create,
    /// By a PUT of the object as it was read.
    Edit(Edits),
    /// By a forced server-side apply.
    Apply(Edits),
    Delete,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Step {
    pub subject: Subject,
    pub request: Request,
    pub is_wrong: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Script {
    pub steps: Vec<Step>,
    /// The undo waits until the controllers have removed this. Without it, the undo races them.
    pub awaited: Option<Subject>,
}

impl Mistake {
    pub const ALL: [Self; 6] =
        [Self::Edit, Self::DeleteNamespace, Self::Apply, Self::DeleteCrd, Self::DeleteObjects, Self::DeleteWatched];

    pub fn name(self) -> &'static str {
        match self {
            Self::Edit => "edit",
            Self::DeleteNamespace => "delete-namespace",
            Self::Apply => "apply",
            Self::DeleteCrd => "delete-crd",
            Self::DeleteObjects => "delete-objects",
            Self::DeleteWatched => "delete-watched",
        }
    }

    /// What the wrong user deletes, and the last thing that goes with it.
    fn deletions(self) -> (&'static [Subject], Option<Subject>) {
        match self {
            Self::Edit | Self::Apply => (&[], None),
            Self::DeleteNamespace => (&[Subject::Namespace], Some(Subject::Namespace)),
            Self::DeleteCrd => (&[Subject::Crd], Some(Subject::Crd)),
            Self::DeleteObjects => (&[Subject::Service, Subject::Deployment, Subject::Owner], Some(Subject::Secret)),
            Self::DeleteWatched => (&[Subject::Watched], None),
        }
    }
}

impl Script {
    /// Creations and right edits; wrong edits; right writes, also to the same fields; wrong deletions.
    pub fn draw(mistake: Mistake, rng: &mut StdRng) -> Self {
        let mut subjects = if mistake == Mistake::DeleteWatched { vec![Subject::Watched] } else { APPLICATION.into() };
        if mistake == Mistake::DeleteCrd || (mistake == Mistake::DeleteNamespace && rng.random_bool(0.5)) {
            subjects.extend(CUSTOM_RESOURCES);
        }
        let fields: Vec<(Subject, &str)> =
            subjects.iter().flat_map(|subject| subject.fields().iter().map(move |path| (*subject, *path))).collect();

        let mut script = Self::default();
        for subject in &subjects {
            script.add(*subject, Request::Create, false);
        }
        for (subject, path) in some_of(&fields, rng) {
            script.add(subject, Request::Edit(script.new_value(path)), false);
        }

        let mut wrong_fields = Vec::new();
        if mistake == Mistake::Apply {
            wrong_fields = script.apply_wrongly();
        } else if mistake == Mistake::Edit || rng.random_bool(0.5) {
            wrong_fields = some_of(&fields, rng);
            script.edit(&wrong_fields, true, rng);
        }

        // The same fields, and others of the same objects. Each once: a second edit could put the wrong value back, and an undo
        // compares values.
        let is_beside = |field: &(Subject, &str)| wrong_fields.iter().any(|(subject, _)| *subject == field.0);
        let beside: Vec<_> = fields.iter().copied().filter(is_beside).collect();
        let drawn = some_of(&beside, rng);
        let later: Vec<_> = beside.into_iter().filter(|field| drawn.contains(field)).collect();
        script.edit(&later, false, rng);
        if subjects.contains(&Subject::Obsolete) {
            script.add(Subject::Obsolete, Request::Delete, false);
        }

        let (deleted, last_removed) = mistake.deletions();
        for subject in deleted {
            script.add(*subject, Request::Delete, true);
        }
        Self { awaited: if rng.random_bool(0.5) { last_removed } else { None }, ..script }
    }

    /// In the order of their creation.
    pub fn subjects(&self) -> Vec<Subject> {
        self.steps.iter().filter(|step| step.request == Request::Create).map(|step| step.subject).collect()
    }

    fn add(&mut self, subject: Subject, request: Request, is_wrong: bool) {
        self.steps.push(Step { subject, request, is_wrong });
    }

    /// A value that no other step has.
    fn new_value(&self, path: &str) -> Edits {
        [(path.to_owned(), Some(format!("{:08}", self.steps.len())))].into()
    }

    fn edit(&mut self, fields: &[(Subject, &str)], is_wrong: bool, rng: &mut StdRng) {
        for (subject, path) in fields {
            let is_removed = !path.starts_with("/spec/") && rng.random_bool(0.3);
            let edits = if is_removed { [((*path).to_owned(), None)].into() } else { self.new_value(path) };
            self.add(*subject, Request::Edit(edits), is_wrong);
        }
    }

    /// The manifests of another environment: other values, a further label, and a further object.
    fn apply_wrongly(&mut self) -> Vec<(Subject, &'static str)> {
        let fields =
            vec![(Subject::Owner, "/data/a"), (Subject::Secret, "/data/b"), (Subject::Service, "/spec/selector/app")];
        for (subject, path) in &fields {
            let mut edits = self.new_value(path);
            edits.extend(self.new_value("/metadata/labels/environment"));
            self.add(*subject, Request::Apply(edits), true);
        }

        self.add(Subject::Stray, Request::Create, true);
        fields
    }
}

/// At least one, if there are any.
fn some_of<T: Copy>(all: &[T], rng: &mut StdRng) -> Vec<T> {
    let count = if all.is_empty() { 0 } else { rng.random_range(1..=EDITS_MAX) };
    (0..count).map(|_| all[rng.random_range(0..all.len())]).collect()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    fn drawn(mistake: Mistake, seed: u64) -> Script {
        Script::draw(mistake, &mut StdRng::seed_from_u64(seed))
    }

    #[test]
    fn a_seed_repeats_its_script_and_each_has_a_wrong_write_to_an_object_that_exists() {
        for mistake in Mistake::ALL {
            for seed in 0..50 {
                let script = drawn(mistake, seed);
                assert_eq!(script, drawn(mistake, seed));
                assert!(script.steps.iter().any(|step| step.is_wrong), "{script:?}");
                assert!(script.steps.iter().all(|step| script.subjects().contains(&step.subject)), "{script:?}");
            }
        }
    }

    #[test]
    fn right_edits_follow_wrong_ones_in_the_same_field_and_in_others() {
        let mut is_same_field = Vec::new();
        for seed in 0..50 {
            for pair in drawn(Mistake::Edit, seed).steps.windows(2) {
                if let (Request::Edit(wrong), Request::Edit(right)) = (&pair[0].request, &pair[1].request)
                    && pair[0].is_wrong
                    && !pair[1].is_wrong
                    && pair[0].subject == pair[1].subject
                {
                    is_same_field.push(wrong.keys().eq(right.keys()));
                }
            }
        }
        assert!(is_same_field.contains(&true) && is_same_field.contains(&false));
    }
}
