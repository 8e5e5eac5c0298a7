//! Seeded TCP and UDP flows through our proxy and through kube-proxy, while endpoints start, drain and go, and while the proxies
//! restart.
//!
//! The EndpointSlices are written here, and the servers behind them never stop. So both proxies see the same states in the same
//! order, and a flow that wrongly stays with an endpoint shows by its replies.

mod plan;
mod side;
mod source_ports;
mod traffic;

use std::{
    io::{self, Write as _},
    net::{SocketAddr, TcpStream},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use xebec_store_rng::SeededRng;

pub(crate) use self::traffic::port;
use self::{plan::Plan, side::Side, traffic::Traffic};
use crate::{
    api::{self, Api, text},
    fixture,
    node::Node,
    report::{self, Report},
    snapshot::Difference,
    sockets::{self, Flow},
};

/// Scenarios that run at once.
const BATCH: usize = 20;
/// Observations of one step, before its differences count.
const OBSERVATIONS_MAX: usize = 4;
/// Before each observation. A proxy deletes stale flows after it has changed its rules.
const PAUSE: Duration = Duration::from_millis(1_500);
const TIMEOUT: Duration = Duration::from_secs(2);
const STEPS: [Step; 6] = [Step::Created, Step::Changed, Step::Changed, Step::Stopped, Step::Restarted, Step::Changed];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Created,
    Changed,
    /// The proxies are killed.
    Stopped,
    /// They start after a change that they have missed.
    Restarted,
}

struct Scenario<'a> {
    rng: SeededRng,
    plan: Plan,
    history: String,
    /// Ours, and the stock one.
    traffic: [Traffic<'a>; 2],
}

pub(crate) async fn compare(api: &Api, nodes: &[Node; 2], seeds: &[u64], report: &mut Report) -> Result<()> {
    let sides = Side::start_both(api, nodes).await?;
    for seeds in seeds.chunks(BATCH) {
        let started = Instant::now();
        let mut scenarios: Vec<_> = (0..).zip(seeds).map(|(slot, seed)| Scenario::new(*seed, slot, &sides)).collect();
        for step in STEPS {
            take_step(api, nodes, &sides, &mut scenarios, step).await?;
            observe_all(&mut scenarios, step, report)?;
        }

        for Scenario { plan, traffic, .. } in &scenarios {
            futures::future::try_join_all(traffic.iter().map(|side| side.delete(api, plan))).await?;
        }
        report.flow_scenarios += seeds.len();
        eprintln!("{} flow scenarios from seed {} compared after {:.0?}", seeds.len(), seeds[0], started.elapsed());
    }
    fixture::delete(api, &side::PODS).await
}

async fn take_step(
    api: &Api,
    nodes: &[Node; 2],
    sides: &[Side; 2],
    scenarios: &mut [Scenario<'_>],
    step: Step,
) -> Result<()> {
    if step == Step::Stopped {
        return nodes.iter().try_for_each(|node| node.proxy().kill());
    }

    futures::future::try_join_all(scenarios.iter_mut().map(|scenario| scenario.apply(api, step))).await?;
    if step == Step::Restarted {
        nodes.iter().try_for_each(Node::start_proxy)?;
    }
    wait_for_proxies(api, sides).await
}

/// Watches keep the order of writes, so a proxy that serves a new Service has seen all that came before it.
async fn wait_for_proxies(api: &Api, sides: &[Side; 2]) -> Result<()> {
    let marker = json!({"metadata": {"generateName": "marker-"}, "spec": {"ports": [{"port": plan::SERVICE_PORT}]}});
    let service = fixture::until("a Service", async || api.create(&api::path("services"), &marker).await).await?;
    let server = sides[0].endpoints[0].address;
    let slice = plan::slice(text(&service["metadata"]["name"]), "TCP", &[json!({"addresses": [server]})]);
    api.apply(&slice).await?;

    let target = SocketAddr::new(text(&service["spec"]["clusterIP"]).parse()?, plan::SERVICE_PORT);
    for side in sides {
        fixture::until(&format!("the proxy of {}", side.node_names[0]), async || {
            ensure!(side.node.enter(|| Flow::tcp(target, TIMEOUT)?.ask())??.server == server);
            Ok(())
        })
        .await?;
    }
    api.delete(&api::path_of(&service)).await?;
    api.delete(&api::path_of(&slice)).await
}

fn observe_all(scenarios: &mut [Scenario<'_>], step: Step, report: &mut Report) -> Result<()> {
    let results: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> = scenarios.iter_mut().map(|each| scope.spawn(move || each.observe(step))).collect();
        threads.into_iter().map(|thread| thread.join().ok().context("a scenario has panicked")).collect()
    });

    for (scenario, result) in scenarios.iter().zip(results) {
        let (values, differences) = result??;
        report.values += values;
        report.add(&format!("flows-{}", scenario.plan.seed), &scenario.history, &differences, &Value::Null)?;
    }
    Ok(())
}

impl<'a> Scenario<'a> {
    fn new(seed: u64, slot: u16, [ours, stock]: &'a [Side; 2]) -> Self {
        let mut rng = SeededRng::new(seed).split();
        let traffic = [Traffic::new(ours, slot * 2), Traffic::new(stock, slot * 2 + 1)];
        Self { plan: Plan::new(seed, &mut rng), rng, history: String::new(), traffic }
    }

    async fn apply(&mut self, api: &Api, step: Step) -> Result<()> {
        if step != Step::Created {
            self.plan.change(&mut self.rng);
        }
        self.history += &format!("\n{step:?}: {:?}", self.plan);

        for side in &mut self.traffic {
            side.apply(api, &self.plan).await?;
        }
        Ok(())
    }

    /// The number of values, and the differences.
    fn observe(&mut self, step: Step) -> Result<(usize, Vec<Difference>)> {
        let mut result = (0, Vec::new());
        for _ in 0..OBSERVATIONS_MAX {
            thread::sleep(PAUSE);
            let observe = |side: &mut Traffic<'_>| side.observe(&self.plan, &format!("{step:?}"));
            let [ours, stock] = &mut self.traffic;
            let (ours, stock) = thread::scope(|scope| {
                let stock = scope.spawn(|| observe(stock));
                (observe(ours), stock.join())
            });

            let stock = stock.ok().context("an observation has panicked")??;
            result = (stock.len(), ours?.differences(&stock));
            if result.1.iter().all(report::is_known) {
                break;
            }
        }

        // The same flows last through the whole restart.
        if step != Step::Stopped {
            Traffic::reopen(&mut self.traffic, &self.plan)?;
        }
        Ok(result)
    }
}

/// What a load balancer reads of a health check: the status, and the node's weight.
pub(crate) fn health(address: SocketAddr, path: &str) -> String {
    let get = || -> io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;

        let response = io::read_to_string(stream)?.to_lowercase();
        let weight = response.lines().find_map(|line| line.strip_prefix("x-load-balancing-endpoint-weight:"));
        Ok(format!("{}{}", response.split(' ').nth(1).unwrap_or_default(), weight.unwrap_or_default()))
    };
    get().unwrap_or_else(|error| sockets::describe(&error))
}
