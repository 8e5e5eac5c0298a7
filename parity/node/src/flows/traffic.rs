//! One side of a scenario: where new flows go, and what becomes of the open ones.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::{
    health,
    plan::{Frontend, Plan, Route, SERVICE_PORT},
    side::Side,
    source_ports::SourcePorts,
};
use crate::{
    api::{self, Api, text},
    snapshot::Snapshot,
    sockets::{self, Flow},
};

/// New flows on each route. One of four endpoints is missed once in 2,500 times, and a difference is observed again.
const ATTEMPTS: usize = 32;
const TIMEOUT: Duration = Duration::from_millis(1_500);

pub(super) struct Traffic<'a> {
    side: &'a Side,
    /// As the API server has completed it.
    service: Value,
    /// For each route: a flow that stays open, and its last outcome.
    open: Vec<Option<(Flow, String)>>,
    source_ports: SourcePorts,
}

impl<'a> Traffic<'a> {
    /// `slot` is unique among those that run at once.
    pub(super) fn new(side: &'a Side, slot: u16) -> Self {
        Self { side, service: Value::Null, open: Vec::new(), source_ports: SourcePorts::new(slot) }
    }

    pub(super) async fn apply(&mut self, api: &Api, plan: &Plan) -> Result<()> {
        let service = plan.service(self.side);
        let path = api::path_of(&service);
        api.apply(&service).await?;
        api.apply(&plan.slice(self.side)).await?;

        if self.service.is_null() && plan.uses(Frontend::LoadBalancer) {
            let ingress = json!([{"ip": self.side.load_balancer_ip(plan.seed)}]);
            api.patch(&format!("{path}/status"), &json!({"status": {"loadBalancer": {"ingress": ingress}}})).await?;
        }
        self.service = api.get(&path).await?;
        Ok(())
    }

    pub(super) async fn delete(&self, api: &Api, plan: &Plan) -> Result<()> {
        api.delete(&api::path_of(&self.service)).await?;
        api.delete(&api::path_of(&plan.slice(self.side))).await
    }

    pub(super) fn observe(&mut self, plan: &Plan, step: &str) -> Result<Snapshot> {
        let side = self.side;
        let kind = format!("{}.{}", plan.protocol(), if plan.is_served() { "served" } else { "unserved" });
        let mut snapshot = Snapshot::default();
        for (index, route @ (client, frontend)) in plan.routes.iter().copied().enumerate() {
            let path = |age: &str| format!("flows.{age}.{client:?}.{frontend:?}[{step}][{kind}]");

            // Where a flow moves to is random.
            if let Some(Some((flow, before))) = self.open.get_mut(index) {
                let moved = |reply| if side.describe(client, reply) == *before { "stays" } else { "moves" }.to_owned();
                snapshot.add(path("open"), &flow.ask().map_or_else(|error| sockets::describe(&error), moved));
            }

            let target = self.target(plan, frontend)?;
            snapshot.add(path("new"), &side.site(client).enter(|| self.sample(plan, route, target))?);
        }

        if let Some(port) = port(&self.service["spec"]["healthCheckNodePort"]) {
            snapshot.add(format!("flows.healthCheck[{step}]"), &health((side.node.address, port).into(), "/"));
        }
        Ok(snapshot)
    }

    /// The outcomes of new flows, up to the first failure.
    fn sample(&mut self, plan: &Plan, (client, _): Route, target: SocketAddr) -> String {
        let mut outcomes = BTreeSet::new();
        for _ in 0..ATTEMPTS {
            match self.connect(plan, target).and_then(|mut flow| flow.ask()) {
                Ok(reply) => drop(outcomes.insert(self.side.describe(client, reply))),
                Err(error) if outcomes.is_empty() => return sockets::describe(&error),
                Err(error) => return format!("sometimes {}", sockets::describe(&error)),
            }
        }
        if plan.has_affinity { format!("{} endpoint", outcomes.len()) } else { Vec::from_iter(outcomes).join(" + ") }
    }

    /// Replaces the open flows of both sides by pairs with the same outcome. A UDP flow stays open also if it fails.
    pub(super) fn reopen([ours, stock]: &mut [Self; 2], plan: &Plan) -> Result<()> {
        ours.open.clear();
        stock.open.clear();
        for route in &plan.routes {
            let model = stock.open_flow(plan, *route, None)?;
            let own = match &model {
                Some((_, outcome)) => ours.open_flow(plan, *route, Some(outcome))?,
                None => None,
            };

            let (own, model) = own.zip(model).unzip();
            ours.open.push(own);
            stock.open.push(model);
        }
        Ok(())
    }

    fn open_flow(
        &mut self,
        plan: &Plan,
        (client, frontend): Route,
        wanted: Option<&str>,
    ) -> Result<Option<(Flow, String)>> {
        let side = self.side;
        let target = self.target(plan, frontend)?;
        side.site(client).enter(|| {
            for _ in 0..ATTEMPTS {
                let mut flow = self.connect(plan, target).ok()?;
                let reply = flow.ask();
                let outcome = reply.as_ref().map_or_else(sockets::describe, |reply| side.describe(client, *reply));
                if wanted.is_none_or(|wanted| wanted == outcome) {
                    return Some((flow, outcome));
                }
                reply.ok()?;
            }
            None
        })
    }

    fn connect(&mut self, plan: &Plan, target: SocketAddr) -> io::Result<Flow> {
        if plan.is_udp { self.source_ports.connect(target, TIMEOUT) } else { Flow::tcp(target, TIMEOUT) }
    }

    fn target(&self, plan: &Plan, frontend: Frontend) -> Result<SocketAddr> {
        let spec = &self.service["spec"];
        let node_port = port(&spec["ports"][0]["nodePort"]).context("the Service has no node port");
        Ok(match frontend {
            Frontend::ClusterIp => SocketAddr::new(text(&spec["clusterIP"]).parse()?, SERVICE_PORT),
            Frontend::NodePort => (self.side.node.address, node_port?).into(),
            Frontend::Loopback => (Ipv4Addr::LOCALHOST, node_port?).into(),
            Frontend::ExternalIp => (self.side.external_ip(plan.seed), SERVICE_PORT).into(),
            Frontend::LoadBalancer => (self.side.load_balancer_ip(plan.seed), SERVICE_PORT).into(),
        })
    }
}

pub(crate) fn port(number: &Value) -> Option<u16> {
    number.as_u64()?.try_into().ok()
}
