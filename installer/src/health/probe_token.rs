//! A ServiceAccount token that a master keeps as a kubelet keeps a pod's, to see whether tokens in use are still accepted.
//!
//! A new token would prove nothing: it has the issuer and the key of today. This one is for an account without permissions.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::api_server::ApiServer;
use crate::{
    files,
    machine::{Machine, PROBE_TOKEN_FILE},
};

const ACCOUNT_PATH: &str = "/api/v1/namespaces/kube-public/serviceaccounts/default";
const REVIEWS_PATH: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
/// A pod's token is valid for an hour, and is replaced after four fifths of it.
const LIFETIME_SECONDS: u32 = 3600;
const USED_FOR: SignedDuration = SignedDuration::from_mins(48);

/// It has no `Debug`: it holds a token.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ProbeToken {
    token: String,
    issued: Timestamp,
    account_uid: String,
}

/// `None` also for a file that cannot be read, which the next renewal replaces.
fn in_use(machine: &Machine) -> Option<ProbeToken> {
    let stored: ProbeToken = files::read_json(&machine.master_dir().join(PROBE_TOKEN_FILE)).ok()??;
    (SignedDuration::ZERO..USED_FOR).contains(&Timestamp::now().duration_since(stored.issued)).then_some(stored)
}

async fn account_uid(server: &ApiServer) -> Result<Option<String>> {
    Ok(server.get(ACCOUNT_PATH).await?["metadata"]["uid"].as_str().map(str::to_owned))
}

/// Requests a token if none is in use. A cluster without nodes has no pod that would use one.
pub async fn renew(machine: &Machine) -> Result<()> {
    if in_use(machine).is_some() {
        return Ok(());
    }

    let server = ApiServer::at(machine, Ipv4Addr::LOCALHOST.into()).await?;
    let (Some(_), Some(account_uid)) = tokio::try_join!(server.some_node(), account_uid(&server))? else {
        return Ok(());
    };

    let issued = Timestamp::now();
    let request = json!({"spec": {"expirationSeconds": LIFETIME_SECONDS}});
    let response = server.post(&format!("{ACCOUNT_PATH}/token"), &request).await?;
    let token = response["status"]["token"].as_str().context("the response has no token")?.to_owned();
    files::write_json(&machine.master_dir().join(PROBE_TOKEN_FILE), &ProbeToken { token, issued, account_uid })
}

pub(super) async fn is_rejected(machine: &Machine, server: &ApiServer) -> Result<bool> {
    let Some(ProbeToken { token, account_uid: uid, .. }) = in_use(machine) else { return Ok(false) };
    let review = server.post(REVIEWS_PATH, &json!({"spec": {"token": token}})).await?;

    // The token of an account that was deleted is rightly rejected.
    Ok(review["status"]["authenticated"] != true && account_uid(server).await? == Some(uid))
}
