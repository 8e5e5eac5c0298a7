//! `POST /xebec.io/v1/leaderships/{name}`: an election as a stream of lines.
//!
//! The handler validates the name and `identity`, authorizes the request as an update of the Lease of that name in
//! `kube-system`, starts the campaign, and streams each of its states as one line of JSON.
//!
//! - The response is the candidacy: the campaign notices that the client is gone when the body is dropped.
//! - The queue of lines is bounded, since a client that far behind counts its leadership as lost anyway.

use crate::app::App;
use crate::http::{Reply, bytes_reply, stream_body};
use crate::leadership::{Candidacy, campaign, valid_name};
use bytes::Bytes;
use futures::StreamExt as _;
use http::{Method, StatusCode};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use xebec_api::Status;
use xebec_apiserver_core::User;
use xebec_apiserver_core::rbac::Attributes;
use xebec_apiserver_core::request::Query;

const PREFIX: &str = "/xebec.io/v1/leaderships/";
/// Lines waiting for a slow client: a lease's worth. A client this far behind counts its leadership as lost anyway.
const LINES_QUEUED_MAX: usize = 40;
/// Longest identity, in bytes.
const IDENTITY_BYTES_MAX: usize = 256;

/// The election that a path names.
pub fn election_of(path: &str) -> Option<&str> {
    path.strip_prefix(PREFIX)
}

/// Opens a campaign for `name`.
pub async fn leadership(app: &App, user: &User, method: &Method, name: &str, query: &Query) -> Result<Reply, Status> {
    if method != Method::POST {
        return Err(Status::method_not_allowed());
    }
    if !valid_name(name) {
        return Err(Status::bad_request(format!("{name:?} is not the name of an election")));
    }
    let identity = query.get("identity").unwrap_or_default();
    if identity.is_empty() || identity.len() > IDENTITY_BYTES_MAX || identity.chars().any(char::is_control) {
        return Err(Status::bad_request("the parameter identity is missing or not valid"));
    }

    let lease = Attributes::of_resource(user, "update", "coordination.k8s.io", "leases", "kube-system", name);
    app.authorizer.check_campaign(&lease).await?;

    let (sender, receiver) = mpsc::channel(LINES_QUEUED_MAX);
    let store = Arc::clone(&app.objects.store);
    let stop = app.stop.clone();
    let server = app.settings.address;
    let store_health = Arc::clone(&app.store_health);
    let abandoned = Arc::clone(&app.abandoned_candidates);
    let packet_loss = Arc::clone(&app.packet_loss);
    let candidacy = Candidacy {
        name: name.to_owned(),
        identity: identity.to_owned(),
        server,
        store_health,
        has_better_peer: Arc::clone(&app.has_better_peer),
        abandoned,
        packet_loss,
        starvation: Arc::clone(&app.starvation),
    };
    // The campaign notices by itself when the client goes: its receiver is dropped with the body.
    tokio::spawn(campaign(store, candidacy, sender, stop));

    let lines = ReceiverStream::new(receiver).map(|line| {
        let mut text = serde_json::to_vec(&line).unwrap_or_default();
        text.push(b'\n');
        Bytes::from(text)
    });
    let mut reply = bytes_reply(StatusCode::OK, "application/json", Bytes::new());
    *reply.body_mut() = stream_body(lines);
    Ok(reply)
}
