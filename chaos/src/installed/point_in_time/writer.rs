//! A client that creates, updates and deletes objects through each master in turn, and the read of those objects.

use std::{thread, time::Duration};

use anyhow::{Context as _, Result};
use http::{Method, Request, header::CONTENT_TYPE};
use jiff::Timestamp;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::ledger::{Ledger, NUMBER, Objects, Write, comparable};
use crate::installed::{client::Client, host::Host};

/// Secrets are encrypted, and Services have addresses.
const COLLECTIONS: [&str; 3] = [
    "/api/v1/namespaces/default/configmaps",
    "/api/v1/namespaces/default/secrets",
    "/api/v1/namespaces/default/services",
];
const NAME_PREFIX: &str = "moment-";
/// Between two writes. The moments lie in the middle of it.
const PAUSE: Duration = Duration::from_millis(40);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes until `stop`.
pub fn keep_writing(masters: &[Host], seed: u64, stop: &CancellationToken) -> Result<Ledger> {
    let client = Client::new()?;
    let mut rng = StdRng::seed_from_u64(seed);
    let mut ledger = Ledger::default();
    // The paths of the objects that certainly exist.
    let mut existing: Vec<String> = Vec::new();

    for (number, master) in masters.iter().cycle().take_while(|_| !stop.is_cancelled()).enumerate() {
        let (path, request) = draw(number, &mut existing, &mut rng)?;
        let is_deletion = request.method() == Method::DELETE;

        let sent = Timestamp::now();
        let response = client.send(master, master.address, request, REQUEST_TIMEOUT).ok();
        let ended = Timestamp::now();

        if response.is_some() && !is_deletion {
            existing.push(path.clone());
        }
        ledger.0.push(Write { path, is_deletion, sent, ended, response });
        thread::sleep(PAUSE);
    }
    Ok(ledger)
}

/// The next write and its object, which leaves `existing`.
fn draw(number: usize, existing: &mut Vec<String>, rng: &mut StdRng) -> Result<(String, Request<Vec<u8>>)> {
    let mut body = json!({"metadata": {"annotations": {NUMBER: number.to_string()}}});

    if !existing.is_empty() && rng.random_bool(0.65) {
        let path = existing.swap_remove(rng.random_range(0..existing.len()));
        let request = if rng.random_bool(0.35) {
            Request::delete(&path).body(Vec::new())?
        } else {
            Request::patch(&path)
                .header(CONTENT_TYPE, "application/merge-patch+json")
                .body(serde_json::to_vec(&body)?)?
        };
        return Ok((path, request));
    }

    let name = format!("{NAME_PREFIX}{number}");
    let collection = COLLECTIONS[rng.random_range(0..COLLECTIONS.len())];
    body["metadata"]["name"] = json!(name);
    if collection.ends_with("services") {
        body["spec"] = json!({"ports": [{"port": 80}]});
    } else {
        // Eight digits are valid base64.
        body["data"] = json!({"key": format!("{number:08}")});
    }

    let request =
        Request::post(collection).header(CONTENT_TYPE, "application/json").body(serde_json::to_vec(&body)?)?;
    Ok((format!("{collection}/{name}"), request))
}

/// The writer's objects on a master.
pub fn read_all(client: &Client, master: &Host) -> Result<Objects> {
    let mut objects = Objects::new();
    for collection in COLLECTIONS {
        let list: Value =
            client.send(master, master.address, Request::get(collection).body(Vec::new())?, REQUEST_TIMEOUT)?;

        for item in list["items"].as_array().context("a list has no items")? {
            if let Some(name) = item["metadata"]["name"].as_str()
                && name.starts_with(NAME_PREFIX)
            {
                objects.insert(format!("{collection}/{name}"), comparable(item.clone()));
            }
        }
    }
    Ok(objects)
}
