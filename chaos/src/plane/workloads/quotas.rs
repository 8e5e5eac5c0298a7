//! Objects that race for what a ResourceQuota leaves.

use std::{sync::Arc, time::Duration};

use rand::RngExt as _;
use serde_json::json;
use xebec_chaos_core::history::{Action, Answer};

use super::{WorkloadContext, establish, told};
use crate::{
    api::{ApiClient, Outcome},
    workloads::Client,
};

/// The quota's name.
const NAME: &str = "race";
/// The quota: number of Secrets.
const MOST: usize = 6;
/// Names per client; all clients together have twice the quota.
const NAMES: u32 = 4;
/// Between a client's requests.
const PAUSE: Duration = Duration::from_millis(20);
/// Between looks whether every API server knows of the quota.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Creates and deletes Secrets under a quota that is nearly always used up.
pub async fn run(mut client: Client<ApiClient>, stage: Arc<WorkloadContext>) {
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": NAME},
        "spec": {"hard": {"secrets": MOST.to_string()}}});
    let quotas = format!("/api/v1/namespaces/{}/resourcequotas", stage.namespace);
    let is_counted = |quota: &serde_json::Value| quota.pointer("/status/used/secrets").is_some();
    if establish(&mut client, &quotas, &quota, is_counted).await.is_none() {
        return;
    }

    // Servers charge the quotas that their caches hold.
    let cached = format!("{quotas}/{NAME}?resourceVersion=0");
    for api in client.all() {
        while client.goes_on() && !matches!(api.get(&cached).await, Outcome::Done(_)) {
            client.rest(POLL_INTERVAL).await;
        }
    }

    if client.index == 0 {
        let limit = Action::Limit { objects: stage.object("secrets", ""), most: Some(MOST), least: None };
        client.perform(limit, async { Ok(Answer::default()) }).await;
    }

    while client.goes_on() {
        let name = format!("q{}-{}", client.index, client.rng.random_range(0..NAMES));
        let api = client.at();
        let object = stage.object("secrets", &name);
        if client.rng.random_range(0..2) == 0 {
            let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
            let secrets = stage.collection("secrets");
            let work = async move { Ok(told(api.create(&secrets, &secret).await)?.0) };
            client.perform(Action::Create { object }, work).await;
        } else {
            let path = stage.path("secrets", &name);
            let work = async move { told(api.delete(&path).await).map(|_| Answer::default()) };
            client.perform(Action::Remove { object }, work).await;
        }
        client.rest(PAUSE).await;
    }
}
