//! Workloads of single requests.

use std::{cell::RefCell, time::Duration};

use anyhow::{Context as _, Result, ensure};
use http::Method;

use super::{
    Figure, Measured,
    side::{CLIENTS, PODS, Side},
};
use crate::{
    api::{APPLY, JSON, PROTOBUF, STRATEGIC, until},
    load::{Length, drive},
    objects::{self, GROUPS},
    processes::Process,
};

/// Clients that list all pods at once.
const LISTERS: usize = 2;
/// A prime, by which requests step through the pods in another order than that of their creation.
const STRIDE: usize = 104_729;

pub async fn pods(side: &Side<'_>, count: usize, time: Duration) -> Result<Vec<Figure>> {
    let timed = (CLIENTS, Length::Time(time));
    let bodies = (0..count).map(objects::large_pod).collect::<Vec<_>>();
    let create = async |client, number: usize| side.api(client).create(PODS, bodies[number].clone()).await;
    let mut figures = vec![side.load("create a pod", (CLIENTS, Length::Requests(count)), create).await?];

    let list = async |client, path: &str, accept, pods: usize| {
        let size = side.api(client).download(path, accept).await?;
        ensure!(size > pods * bodies[0].len() / 2, "{path}: {size} bytes are too few for {pods} pods");
        Ok(())
    };
    for accept in [JSON, PROTOBUF] {
        list(0, PODS, accept, count).await?;
    }

    tokio::time::sleep(Duration::from_secs(3)).await;
    let memory = side.processes.iter().map(Process::resident_mib).sum::<Result<f64>>()?;
    figures.push(Figure { name: "memory with these pods", value: Measured::MemoryMib(memory) });

    for (name, accept) in [("list all, JSON", JSON), ("list all, protobuf", PROTOBUF)] {
        let request = async |client, _| list(client, PODS, accept, count).await;
        figures.push(side.load(name, (LISTERS, Length::Time(time)), request).await?);
    }

    let selectors =
        [("list by field", "fieldSelector=spec.nodeName%3Dn"), ("list by label", "labelSelector=group%3Dg")];
    for (name, selector) in selectors {
        let path = |number: usize| format!("/api/v1/pods?{selector}{}", number % GROUPS);
        let found = side.api(0).get(&path(1)).await?["items"].as_array().map_or(0, Vec::len);
        ensure!(found == count / GROUPS, "{name}: {found} pods instead of {}", count / GROUPS);

        let request = async |client, number| list(client, &path(number), JSON, found).await;
        figures.push(side.load(name, timed, request).await?);
    }

    let pod = |number: usize| format!("{PODS}/p{}", number * STRIDE % count);
    let get = async |client, number| side.api(client).download(&pod(number), JSON).await.map(drop);
    figures.push(side.load("get a pod", timed, get).await?);

    let status = objects::pod_status();
    let patch = async |client, number: usize| {
        side.api(client).patch(&(pod(number) + "/status"), STRATEGIC, status.replace('@', &number.to_string())).await
    };
    figures.push(side.load("patch a pod's status", timed, patch).await?);
    Ok(figures)
}

pub async fn writes(side: &Side<'_>, time: Duration) -> Result<Vec<Figure>> {
    let timed = (CLIENTS, Length::Time(time));
    let deployments: Vec<_> = (0..CLIENTS).map(|client| objects::large_deployment(&format!("d{client}"))).collect();
    let apply = async |client: usize, number: usize| {
        let path = format!("/apis/apps/v1/namespaces/bench/deployments/d{client}?fieldManager=bench");
        side.api(client).patch(&path, APPLY, deployments[client].replace('@', &number.to_string())).await
    };

    Ok(vec![
        side.load("server-side apply", timed, apply).await?,
        leases(side, timed).await?,
        custom(side, timed).await?,
    ])
}

/// Each client renews its own Lease, by a PUT with the resourceVersion of the last response.
async fn leases(side: &Side<'_>, timed: (usize, Length)) -> Result<Figure> {
    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/bench/leases";
    let versions = RefCell::new(vec![String::new(); CLIENTS]);
    let write = async |method, path: &str, lease: usize| {
        let body = objects::lease(&format!("l{lease}"), &versions.borrow()[lease]);
        let response = String::from_utf8(side.api(lease).write(method, path, JSON, body).await?)?;
        let version = response.split("\"resourceVersion\":\"").nth(1).and_then(|rest| rest.split('"').next());
        versions.borrow_mut()[lease] = version.context("a Lease has no resourceVersion")?.to_owned();
        Ok(())
    };

    drive(1, Length::Requests(CLIENTS), async |_, lease| write(Method::POST, LEASES, lease).await).await?;
    side.load("update a lease", timed, async |client, _| {
        write(Method::PUT, &format!("{LEASES}/l{client}"), client).await
    })
    .await
}

async fn custom(side: &Side<'_>, timed: (usize, Length)) -> Result<Figure> {
    const QUEUES: &str = "/apis/example.com/v1/namespaces/bench/queues";
    let api = side.api(0);
    api.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", objects::queue_definition()).await?;
    let list = async || api.get(&format!("{QUEUES}?resourceVersion=0")).await;
    until("the custom resource is served", Duration::from_secs(30), list).await?;

    // kube-apiserver delays every create by 2 s while the definition is younger than 5 s.
    tokio::time::sleep(Duration::from_secs(6)).await;
    let refusal = api.create(QUEUES, objects::queue("invalid", 1)).await.err().map(|error| error.to_string());
    ensure!(refusal.is_some_and(|text| text.contains("failed rule")), "the CEL rule is not enforced");

    let body = objects::queue("q@", 100);
    let create =
        async |client, number: usize| side.api(client).create(QUEUES, body.replace('@', &number.to_string())).await;
    side.load("create a custom resource", timed, create).await
}
