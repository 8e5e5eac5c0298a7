//! Pods that go through their lives together: creation, an event, a restart of the agents, another event, deletion.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use xebec_store_rng::SeededRng;

use crate::{
    api::{self, Api, items, text},
    events::Event,
    known,
    node::Node,
    observe,
    report::{self, Report},
    snapshot::{Difference, Snapshot},
};

const POLL: Duration = Duration::from_secs(3);
/// Time in which an event shows on the stock node, if it shows at all.
const EFFECT_MAX: Duration = Duration::from_secs(15);
/// Time without a change after which a difference counts. It exceeds the back-off of a second restart.
const DIFFERENCE_MIN: Duration = Duration::from_secs(30);
/// Time after which pods are compared although they have not settled.
const STEP_MAX: Duration = Duration::from_secs(150);

/// The two pods of a seed.
struct Pair {
    seed: u64,
    rng: SeededRng,
    events: Vec<Event>,
    /// Ours and the stock node's, and since when.
    seen: [Snapshot; 2],
    seen_since: Instant,
    /// Whether the stock node's snapshot has changed since the last event.
    has_reacted: bool,
    is_compared: bool,
    /// For a known reason.
    has_diverged: bool,
    reported: Vec<Difference>,
}

pub(crate) struct Batch<'a> {
    api: &'a Api,
    /// Ours, and the stock one.
    nodes: &'a [Node; 2],
    pairs: Vec<Pair>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(api: &'a Api, nodes: &'a [Node; 2], seeds: &[u64]) -> Self {
        Self { api, nodes, pairs: seeds.iter().copied().map(Pair::new).collect() }
    }

    pub(crate) async fn run(mut self, report: &mut Report) -> Result<()> {
        self.step("creation", report, |_, _| Event::Create).await?;
        self.step("first event", report, Event::choose).await?;
        self.nodes.iter().try_for_each(Node::restart_agent)?;
        self.step("restart of the agents", report, |_, _| Event::RestartAgent).await?;
        self.step("second event", report, Event::choose).await?;
        self.step("deletion", report, |_, _| Event::Delete).await?;

        for name in self.pods().await?.keys() {
            self.api.patch(&api::path(&format!("pods/{name}")), &json!({"metadata": {"finalizers": null}})).await?;
        }
        report.pods += self.pairs.len();
        Ok(())
    }

    /// Without those of earlier batches.
    async fn pods(&self) -> Result<BTreeMap<String, Value>> {
        let list = self.api.get(&api::path("pods")).await?;
        let held = items(&list["items"]).iter().filter(|pod| pod["metadata"]["finalizers"].is_array());
        Ok(held.map(|pod| (text(&pod["metadata"]["name"]).to_owned(), pod.clone())).collect())
    }

    async fn step(
        &mut self,
        name: &str,
        report: &mut Report,
        choose: fn(&mut SeededRng, &Value) -> Event,
    ) -> Result<()> {
        let pods = self.pods().await?;
        for pair in &mut self.pairs {
            let event = choose(&mut pair.rng, pods.get(&self.nodes[1].pod_name(pair.seed)).unwrap_or(&Value::Null));
            for node in self.nodes {
                event
                    .apply(self.api, node, pair.seed)
                    .await
                    .with_context(|| format!("seed {}: {event:?}", pair.seed))?;
            }
            pair.begin(event);
        }

        let started = Instant::now();
        while self.pairs.iter().any(|pair| !pair.is_compared) {
            tokio::time::sleep(POLL).await;
            self.nodes.iter().try_for_each(Node::ensure_running)?;

            let pods = self.pods().await?;
            for pair in self.pairs.iter_mut().filter(|pair| !pair.is_compared) {
                let [ours, stock] =
                    self.nodes.each_ref().map(|node| pods.get(&node.pod_name(pair.seed)).context("a pod has vanished"));
                pair.poll(self.nodes, [ours?, stock?], started.elapsed(), report).await?;
            }
        }
        eprintln!(
            "{} pods from seed {}: {name} compared after {:.0?}",
            self.pairs.len(),
            self.pairs[0].seed,
            started.elapsed()
        );
        Ok(())
    }
}

impl Pair {
    fn new(seed: u64) -> Self {
        Self {
            seed,
            rng: SeededRng::new(seed).split(),
            events: Vec::new(),
            seen: Default::default(),
            seen_since: Instant::now(),
            has_reacted: false,
            is_compared: false,
            has_diverged: false,
            reported: Vec::new(),
        }
    }

    fn begin(&mut self, event: Event) {
        self.events.push(event);
        self.seen_since = Instant::now();
        self.has_reacted = false;
        self.is_compared = self.has_diverged;
    }

    async fn poll(
        &mut self,
        nodes: &[Node; 2],
        pods: [&Value; 2],
        waited: Duration,
        report: &mut Report,
    ) -> Result<()> {
        let is_overdue = waited > STEP_MAX;
        if !is_overdue && !observe::is_settled(pods[1]) {
            return Ok(());
        }

        let seen = match self.observe(nodes, pods).await {
            Ok(seen) => seen,
            Err(error) => {
                ensure!(!is_overdue, "failed to observe the pods of seed {}: {error:#}", self.seed);
                return Ok(());
            }
        };
        if seen != self.seen {
            // A kubelet reads a pod's cgroup one sync after the pod runs, which may be in the next step.
            let is_reaction = |path: &str| path.starts_with("status") && !path.starts_with("status.resources.");
            self.has_reacted |= self.seen[1].differences(&seen[1]).iter().any(|change| is_reaction(&change.path));
            self.seen = seen;
            self.seen_since = Instant::now();
        }

        let mut differences = self.seen[0].differences(&self.seen[1]);
        differences.retain(|difference| !self.reported.contains(difference));
        let quiet_min = match differences.iter().all(report::is_known) {
            true if self.has_reacted => POLL,
            true => EFFECT_MAX,
            false => DIFFERENCE_MIN,
        };
        if is_overdue || self.seen_since.elapsed() >= quiet_min {
            self.conclude(pods, differences, report)?;
        }
        Ok(())
    }

    fn conclude(&mut self, pods: [&Value; 2], differences: Vec<Difference>, report: &mut Report) -> Result<()> {
        let case = format!("seed-{}", self.seed);
        self.is_compared = true;
        if !differences.iter().all(report::is_known)
            && let Some(explanation) = self.events.last().and_then(|event| known::explain_event(event, pods[1]))
        {
            report.add_known(&case, explanation);
            self.has_diverged = true;
            return Ok(());
        }

        report.add(&case, &format!("{:?}", self.events), &differences, &json!({"ours": pods[0], "stock": pods[1]}))?;
        report.values += self.seen[1].len();
        self.reported.extend(differences);
        Ok(())
    }

    async fn observe(&self, nodes: &[Node; 2], pods: [&Value; 2]) -> Result<[Snapshot; 2]> {
        let event = self.events.last().context("the pods have not been created")?;
        Ok([
            observe::pod(&nodes[0], self.seed, pods[0], event).await?,
            observe::pod(&nodes[1], self.seed, pods[1], event).await?,
        ])
    }
}
