//! Carries out the steps of one sequence on one server.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use kube::client::Body;
use serde_json::{Value, json};
use xebec_api::meta;

use super::{
    aliases::Aliases,
    script::{MARK, SELECTOR},
    step::{Edit, Request, Step},
};
use crate::{
    api::{Api, JSON, until},
    parity::response::Response,
};

/// Time for a server to act on a change of a CRD, or to deliver an event.
pub const PATIENCE: Duration = Duration::from_secs(60);

pub struct Client<'a> {
    api: &'a Api,
    /// The start of the names of the sequence's objects. Other sequences write the same cluster-scoped resources.
    prefix: String,
    aliases: Aliases,
    watches: Vec<Watch>,
}

struct Watch {
    body: Body,
    unread: Vec<u8>,
}

impl<'a> Client<'a> {
    pub fn new(api: &'a Api, id: &str) -> Self {
        Self { api, prefix: format!("{id}-"), aliases: Aliases::default(), watches: Vec::new() }
    }

    /// What the step shows of the server, with aliases for the values that it chose.
    pub async fn perform(&mut self, step: &Step) -> Result<Response> {
        let mut response = match step {
            Step::Send(request) | Step::Converge(request) => self.send(request).await?,
            Step::Require(request) => {
                let response = self.send(request).await?;
                ensure!(response.is_success(), "{} {}", response.code, response.body["message"]);
                response
            }
            Step::Update { path, query, edit } => self.update(path, query, edit).await?,
            Step::AwaitText { request, text } => {
                self.wait(request, |response| response.is_success() && response.body.to_string().contains(text)).await?
            }
            Step::AwaitGone(path) => {
                self.wait(&Request::get(path), |response| response.code == StatusCode::NOT_FOUND).await?
            }
            Step::Watch(collection) => self.watch(collection).await?,
            Step::EventsUntil(mark) => self.events(Some(mark)).await?,
            Step::EventsToEnd => self.events(None).await?,
        };

        if step.is_dry_run() || !response.is_success() {
            // What a dry run chooses is not reserved, and may be chosen again. A rejection may quote the UID of an object that
            // never existed, on one side only, which would shift the numbers of all later ones.
            self.aliases.clone().rewrite(&mut response.body);
        } else {
            self.aliases.rewrite(&mut response.body);
        }
        Ok(response)
    }

    async fn send(&self, request: &Request) -> Result<Response> {
        Response::to(self.api, &request.method, &request.path, request.media_type, &request.body).await
    }

    async fn update(&self, path: &str, query: &str, edit: &Edit) -> Result<Response> {
        let read = self.send(&Request::get(path)).await?;
        if !read.is_success() {
            return Ok(read);
        }

        let mut object = read.body;
        match edit {
            Edit::Merge(patch) => json_patch::merge(&mut object, patch),
            Edit::Replace(new) => {
                let mut read = std::mem::replace(&mut object, new.clone());
                if let (None, Some(status)) = (object.get("status"), meta::remove(&mut read, &["status"])) {
                    object["status"] = status;
                }
                for field in ["resourceVersion", "ownerReferences"] {
                    if let Some(value) = meta::remove(&mut read, &["metadata", field]) {
                        object["metadata"][field] = value;
                    }
                }
            }
            Edit::Backdate => {
                let entries = meta::get_mut(&mut object, &["metadata", "managedFields"]).and_then(Value::as_array_mut);
                for entry in entries.into_iter().flatten() {
                    entry["time"] = "2020-01-01T00:00:00Z".into();
                }
                // A change of these times alone is not stored.
                let count = meta::annotation(&object, "backdated").unwrap_or_default().to_owned();
                meta::set_annotation(&mut object, "backdated", &(count + "i"));
            }
        }
        self.send(&Request::new(Method::PUT, format!("{path}{query}"), object)).await
    }

    async fn wait(&self, request: &Request, is_awaited: impl Fn(&Response) -> bool) -> Result<Response> {
        let attempt = async || {
            let response = self.send(request).await?;
            ensure!(
                is_awaited(&response),
                "the last response was {} {:.400}",
                response.code,
                response.body.to_string()
            );
            Ok(Response::of(Value::Null))
        };
        until("the server has acted", PATIENCE, attempt).await
    }

    async fn watch(&mut self, collection: &str) -> Result<Response> {
        // Upstream rejects a watch while the resource's cache fills.
        let open = async || {
            let list = self.api.get(&format!("{collection}?limit=1")).await?;
            let path = format!("{collection}?watch=true&resourceVersion={}", meta::resource_version(&list));
            let all = self.api.stream(&path, JSON).await?;
            Ok([all, self.api.stream(&format!("{path}&labelSelector={SELECTOR}"), JSON).await?])
        };

        let bodies = until("the watches are open", PATIENCE, open).await?;
        self.watches = bodies.map(|body| Watch { body, unread: Vec::new() }).into();
        Ok(Response::of(Value::Null))
    }

    async fn events(&mut self, mark: Option<&str>) -> Result<Response> {
        let mut all = Vec::new();
        for watch in std::mem::take(&mut self.watches) {
            let events = tokio::time::timeout(PATIENCE, watch.read(&self.prefix, mark)).await;
            let mut events = events.context("a watch neither ended nor delivered its last event")??;
            join_pod_deletions(&mut events);
            if mark.is_none() {
                // A CRD's objects are deleted side by side.
                events.sort_by(|a, b| meta::name(&a["object"]).cmp(meta::name(&b["object"])));
                for event in &mut events {
                    meta::remove(event, &["object", "metadata", "resourceVersion"]);
                }
            }

            let outline =
                |event: &Value| format!("{} {}", meta::str_at(event, &["type"]), meta::name(&event["object"]));
            all.push(json!({"outline": events.iter().map(outline).collect::<Vec<_>>().join(", "), "whole": events}));
        }
        Ok(Response::of(json!({"watches": all})))
    }
}

/// Upstream marks a pod that it deletes at once in a write of its own. This removes that write from the events.
fn join_pod_deletions(events: &mut Vec<Value>) {
    events.retain_mut(|event| {
        let is_deletion = event["type"] == "DELETED";
        let pod = &mut event["object"];
        if meta::kind(pod) != "Pod" {
            return true;
        }

        if is_deletion {
            let marks = ["deletionTimestamp", "deletionGracePeriodSeconds", "generation"];
            meta::metadata_mut(pod).retain(|field, _| !marks.contains(&field.as_str()));
        }
        meta::deletion_grace_period_seconds(pod) != Some(0) || !meta::finalizers(pod).is_empty()
    });
}

impl Watch {
    /// The events of the objects whose names have this prefix, up to the one with `mark` or to the end.
    async fn read(mut self, prefix: &str, mark: Option<&str>) -> Result<Vec<Value>> {
        let mut events = Vec::new();
        while let Some(event) = self.next().await? {
            let object = &event["object"];
            let is_own = meta::name(object).starts_with(prefix);
            let is_last = is_own && mark.is_some() && meta::annotation(object, MARK) == mark;
            if is_own || event["type"] == "ERROR" {
                events.push(event);
            }
            if is_last {
                break;
            }
        }
        Ok(events)
    }

    async fn next(&mut self) -> Result<Option<Value>> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.unread.drain(..=end).collect();
                return Ok(Some(serde_json::from_slice(&line)?));
            }
            let Some(frame) = self.body.frame().await else { return Ok(None) };
            self.unread.extend_from_slice(frame?.data_ref().map_or(&[], |data| data));
        }
    }
}
