//! Draws the sequences, and runs them on both servers.

use std::{fmt, fs, ops::Range, path::Path, time::Instant};

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, future::join, stream};
use http::Method;
use serde_json::{Value, json};
use xebec_api::{Release, meta};

use super::{
    built_in,
    client::{Client, PATIENCE},
    crd,
    script::Script,
    step::{Request, Step},
    webhooks,
};
use crate::{
    api::{Api, POLL_INTERVAL},
    compare::side::Side,
    credentials::Credentials,
    objects::named,
    parity::{
        response::{Aspect, Response},
        tally::Criteria,
    },
};

const KINDS: &str = include_str!("kinds.yaml");
/// Sequences in flight. kube-apiserver holds back the first creates of a new CRD for seconds.
const SIDE_BY_SIDE: usize = 12;
/// Share of the sequences that are about a CRD.
const CRD_PERCENT: u64 = 35;
const WEBHOOK_CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

/// A step and its place.
struct Case<'a> {
    seed: u64,
    index: usize,
    step: &'a Step,
}

impl fmt::Display for Case<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "seed {} step {}: {}", self.seed, self.index, self.step)
    }
}

/// What became of one sequence, or of all.
#[derive(Default)]
struct Outcome {
    steps: usize,
    /// Steps to which kube-apiserver responded with an error.
    rejected: usize,
    other_words: usize,
    explained: usize,
    /// Sequences that ended at an explained difference, since the servers' objects differ from there on.
    cut_short: usize,
    failed: usize,
    /// The differences to print.
    report: String,
    /// Each step with the stock response.
    transcript: String,
}

/// Fails if a sequence shows a difference without an explanation. Its steps go to a file in `dir`. Those of a single
/// sequence are printed.
pub async fn compare(
    sides: [&Side<'_>; 2],
    credentials: &Credentials,
    dir: &Path,
    seeds: Range<u64>,
    criteria: Criteria,
) -> Result<()> {
    let templates = templates_of(criteria.release)?;
    let webhook = webhooks::start(credentials).await?;
    for side in sides {
        side.api(0).create(WEBHOOK_CONFIGURATIONS, webhooks::observer(&webhook).to_string()).await?;
        side.api(0).create("/api/v1/nodes", templates["node"].to_string()).await?;
    }

    let is_replay = seeds.end - seeds.start == 1;
    let run_one = async |(index, seed)| {
        let script = draw(seed, &templates, &webhook);
        (seed, run(sides.map(|side| side.api(index)), &script, is_replay, criteria).await)
    };
    let mut outcomes = stream::iter(seeds.clone().enumerate()).map(run_one).buffer_unordered(SIDE_BY_SIDE);

    let mut sum = Outcome::default();
    while let Some((seed, outcome)) = outcomes.next().await {
        if is_replay {
            print!("{}", outcome.transcript);
        } else if outcome.failed > 0 {
            fs::write(dir.join(format!("sequence-{seed}.txt")), &outcome.transcript)?;
        }
        print!("{}", outcome.report);
        sum.add(&outcome);
    }

    println!(
        "{} sequences from seed {}: {} steps, of which stock rejects {}",
        seeds.end - seeds.start,
        seeds.start,
        sum.steps,
        sum.rejected
    );
    println!("{:>6} steps are rejected by both, with other causes or words", sum.other_words);
    println!("{:>6} steps differ with an explanation; {} of them ended their sequence", sum.explained, sum.cut_short);
    ensure!(sum.failed == 0, "{} sequences differ without an explanation; replay one with --seed", sum.failed);
    Ok(())
}

/// `kinds.yaml` without the entries of later releases.
fn templates_of(release: Release) -> Result<Value> {
    let mut templates = xebec_yaml::read(KINDS.as_bytes())?.value;
    let kinds = templates["kinds"].as_array_mut().context("kinds.yaml has no kinds")?;
    kinds.retain(|kind| kind["since"].as_u64().is_none_or(|minor| minor <= u64::from(release.minor())));
    Ok(templates)
}

fn draw(seed: u64, templates: &Value, webhook: &Value) -> Script {
    let mut script = Script::new(seed, templates["metadata"].clone());
    let mut namespace = named("v1", "Namespace", &script.id);
    namespace["metadata"]["labels"] = json!({webhooks::OBSERVED: script.rng.one_in(4).to_string()});
    script.send(Request::new(Method::POST, "/api/v1/namespaces", namespace));

    if script.rng.percent(CRD_PERCENT) {
        crd::draw(&mut script, webhook);
    } else {
        let accounts = format!("/api/v1/namespaces/{}/serviceaccounts", script.id);
        script.send(Request::new(Method::POST, accounts, named("v1", "ServiceAccount", "default")));
        built_in::draw(&mut script, meta::list_at(templates, &["kinds"]));
    }
    script
}

async fn run(apis: [&Api; 2], script: &Script, is_replay: bool, criteria: Criteria) -> Outcome {
    let mut clients = apis.map(|api| Client::new(api, &script.id));
    let mut outcome = Outcome::default();
    let mut history = Vec::new();
    for (index, step) in script.steps.iter().enumerate() {
        let case = Case { seed: script.seed, index, step };
        let (stock, ours) = match perform(&mut clients, step, criteria).await {
            Ok(Some(responses)) => responses,
            Ok(None) => {
                outcome.explained += 1;
                outcome.cut_short += 1;
                outcome.print(&format!("(allowed) {case}: kube-apiserver has not finished deleting the CRD"));
                break;
            }
            Err(error) => {
                outcome.failed = 1;
                outcome.print(&format!("Failure: {case}: {error:#}"));
                break;
            }
        };

        let goes_on = outcome.record(&case, (&stock, &ours), criteria);
        history.push((case, stock, (!goes_on).then_some(ours)));
        if !goes_on {
            break;
        }
    }

    if is_replay || outcome.failed > 0 {
        for (case, stock, ours) in history {
            outcome.transcript += &format!("{case}\n    stock: {} {}\n", stock.code, stock.body);
            outcome.transcript.extend(ours.map(|ours| format!("    xebec: {} {}\n", ours.code, ours.body)));
        }
    }
    outcome
}

/// `None` if kube-apiserver does not finish deleting a CRD, which leaves nothing to compare with. Its finalizer never does if it
/// cannot list the objects, and retries a failed check only after a minute.
async fn perform(
    [stock, ours]: &mut [Client<'_>; 2],
    step: &Step,
    criteria: Criteria,
) -> Result<Option<(Response, Response)>> {
    let started = Instant::now();
    loop {
        let (expected, actual) = join(stock.perform(step), ours.perform(step)).await;
        if expected.is_err() && step.awaits_deletion() {
            return Ok(None);
        }
        let (expected, actual) = (expected.context("stock")?, actual.context("xebec")?);

        let is_open = |(aspect, sides): (Aspect, String)| aspect.is_grave() && !criteria.explains(&sides);
        let may_converge = matches!(step, Step::Converge(_)) && started.elapsed() < PATIENCE / 2;
        if !(may_converge && actual.difference_from(&expected).is_some_and(is_open)) {
            return Ok(Some((expected, actual)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Outcome {
    /// Counts a step. Returns whether the sequence can go on.
    fn record(&mut self, case: &Case<'_>, (stock, ours): (&Response, &Response), criteria: Criteria) -> bool {
        self.steps += 1;
        self.rejected += usize::from(!stock.is_success());
        let Some((aspect, sides)) = ours.difference_from(stock) else { return true };

        let line = format!("{aspect:?}: {case}: {sides}");
        let fails = aspect.is_grave() && !criteria.explains(&line);
        if fails || criteria.is_verbose {
            self.print(&format!("{}{line}", if fails { "" } else { "(allowed) " }));
        }
        if fails {
            self.failed = 1;
            return false;
        }

        let step = case.step;
        let is_read = matches!(step, Step::Send(Request { method: Method::GET, .. }) | Step::Converge(_));
        let diverges = aspect <= Aspect::Object && !is_read && !step.is_dry_run();
        self.other_words += usize::from(!aspect.is_grave());
        self.explained += usize::from(aspect.is_grave());
        self.cut_short += usize::from(diverges);
        !diverges
    }

    fn print(&mut self, line: &str) {
        self.report.extend([line, "\n"]);
    }

    fn add(&mut self, other: &Self) {
        self.steps += other.steps;
        self.rejected += other.rejected;
        self.other_words += other.other_words;
        self.explained += other.explained;
        self.cut_short += other.cut_short;
        self.failed += other.failed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_gives_the_same_steps() {
        let templates = templates_of(Release::NEWEST).expect("the templates are YAML");
        let steps = |seed| draw(seed, &templates, &json!({})).steps;

        for seed in 0..50 {
            assert_eq!(steps(seed), steps(seed));
            assert!(steps(seed).iter().any(|step| matches!(step, Step::EventsUntil(_))), "seed {seed}");
        }
    }

    #[test]
    fn only_a_later_release_has_the_entries_with_its_fields() {
        let kinds = |release| templates_of(release).expect("the templates are YAML")["kinds"].to_string();

        assert!(kinds(Release::NEWEST).contains("allocatedResourcesStatus"));
        assert!(!kinds(Release::OLDEST).contains("allocatedResourcesStatus"));
    }
}
