//! One change, and what it costs one controller at two cluster sizes.

use std::panic::Location;

use super::objects::{Stored, base, put};
use crate::{
    engine_tests::{Cluster, run_dry, start},
    fake::Fake,
};

const FEW: u64 = 4;
const MANY: u64 = 40;
/// Half of one pass over the added objects. Costs are not equal, since the number of reconciles depends on the order of events.
const GROWTH_MAX: u64 = (MANY - FEW) / 2;

/// Makes the unrelated objects of one name.
type Crowd = fn(&str) -> Vec<Stored>;

/// What must follow from the change, so that no case passes by doing nothing.
#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    /// A reconcile that succeeds.
    Reconcile,
    /// That, and a request with this method and this end of its path.
    Write(&'static str, &'static str),
    /// No reconcile.
    Ignored,
}

pub(super) struct Case {
    controller: &'static str,
    source: &'static Location<'static>,
    crowd: Crowd,
    given: Vec<Stored>,
    change: Vec<Stored>,
    outcome: Outcome,
}

/// What has followed from a change.
#[derive(Debug)]
pub(super) struct Cost {
    pub(super) cache_reads: u64,
    api_reads: u64,
    reconciles: u64,
    failures: u64,
    pub(super) writes: Vec<String>,
}

impl Cost {
    fn so_far(fake: &Fake, cluster: &Cluster) -> Self {
        let metrics = cluster.context.metrics.encode();
        let metric = |family: &str| -> u64 {
            let series = format!("workqueue_{family}{{name=\"{}\"}} ", cluster.loops[0].name());
            metrics.lines().find_map(|line| line.strip_prefix(series.as_str())).unwrap().parse().unwrap()
        };

        Self {
            cache_reads: cluster.context.informers.objects_read(),
            api_reads: fake.read(|state| state.reads),
            reconciles: metric("work_duration_seconds_count"),
            failures: metric("retries_total"),
            writes: fake.read(|state| state.log.clone()),
        }
    }

    fn since(&self, before: &Self) -> Self {
        Self {
            cache_reads: self.cache_reads - before.cache_reads,
            api_reads: self.api_reads - before.api_reads,
            reconciles: self.reconciles - before.reconciles,
            failures: self.failures - before.failures,
            writes: self.writes[before.writes.len()..].to_vec(),
        }
    }
}

impl Case {
    /// A case whose change must lead to a successful reconcile.
    #[track_caller]
    pub(super) fn new(controller: &'static str, crowd: Crowd) -> Self {
        let source = Location::caller();
        Self { controller, source, crowd, given: Vec::new(), change: Vec::new(), outcome: Outcome::Reconcile }
    }

    /// Adds an object that exists before the controller starts.
    pub(super) fn given(mut self, object: Stored) -> Self {
        self.given.push(object);
        self
    }

    /// Adds an object that is written once the cluster has settled.
    pub(super) fn when(mut self, object: Stored) -> Self {
        self.change.push(object);
        self
    }

    pub(super) fn writes(self, method: &'static str, path_end: &'static str) -> Self {
        Self { outcome: Outcome::Write(method, path_end), ..self }
    }

    pub(super) fn ignores_it(self) -> Self {
        Self { outcome: Outcome::Ignored, ..self }
    }

    /// The controller, if the case runs its reconciler.
    pub(super) fn reconciler(&self) -> Option<&'static str> {
        (self.outcome != Outcome::Ignored).then_some(self.controller)
    }

    /// Makes the change beside this many others, and checks its outcome.
    pub(super) async fn run(&self, others: u64) -> Cost {
        let Self { controller, source, .. } = self;
        let fake = Fake::new();
        fake.serve_later_kinds(true);
        let crowd = (0..others).flat_map(|number| (self.crowd)(&format!("other-{number}")));
        for object in base().into_iter().chain(crowd).chain(self.given.clone()) {
            put(&fake, &object);
        }

        let cluster = start(&fake, &[self.controller]);
        run_dry().await;
        assert!(cluster.loops.iter().any(|each| each.queue().is_open()), "{source}: {controller} has not started");

        let before = Cost::so_far(&fake, &cluster);
        for object in &self.change {
            put(&fake, object);
            run_dry().await;
        }
        let cost = Cost::so_far(&fake, &cluster).since(&before);

        if self.outcome == Outcome::Ignored {
            assert_eq!(cost.reconciles, 0, "{source}: {controller} was woken");
        } else {
            assert!(cost.reconciles > cost.failures, "{source}: no reconcile of {controller} succeeded: {cost:?}");
        }
        if let Outcome::Write(method, path_end) = self.outcome {
            let is_sent = cost.writes.iter().any(|write| write.starts_with(method) && write.ends_with(path_end));
            assert!(is_sent, "{source}: {controller} sent no {method} {path_end}: {cost:?}");
        }
        cost
    }
}

/// Checks that no case's cost grows with its crowd.
pub(super) async fn check(cases: Vec<Case>) {
    for case in cases {
        let few = case.run(FEW).await;
        let many = case.run(MANY).await;

        let is_constant = many.cache_reads < few.cache_reads + GROWTH_MAX
            && many.api_reads < few.api_reads + GROWTH_MAX
            && many.reconciles < few.reconciles + GROWTH_MAX;
        assert!(is_constant, "{}: {} costs {few:?}, then {many:?}", case.source, case.controller);
    }
}
