//! The checker of the devices scenario: no device belongs to two claims at any point of a history.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use serde_json::Value;

/// The claim UID of each device that is taken.
#[derive(Default)]
pub(super) struct Holders {
    by_device: BTreeMap<String, String>,
    /// How often a device got a new claim.
    pub(super) grants: usize,
}

impl Holders {
    /// Replays a list of ResourceClaims and the watch events that follow it.
    pub(super) fn of_claims(list: &Value, events: &str) -> Result<Self> {
        let mut holders = Self::default();
        for claim in list["items"].as_array().into_iter().flatten() {
            holders.observe(claim)?;
        }

        holders.grants = 0;
        for line in events.lines() {
            let event: Value = serde_json::from_str(line)?;
            match text(&event["type"]) {
                "ADDED" | "MODIFIED" => holders.observe(&event["object"])?,
                "DELETED" => holders.release(text(&event["object"]["metadata"]["uid"])),
                _ => bail!("the history has a gap: {line}"),
            }
        }
        Ok(holders)
    }

    /// Replays what the drivers have logged.
    pub(super) fn of_driver_log(log: &str) -> Result<Self> {
        let mut holders = Self::default();
        for line in log.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["prepared", claim, device] => holders.take(device, claim)?,
                ["unprepared", claim] => holders.release(claim),
                _ => {}
            }
        }
        Ok(holders)
    }

    pub(super) fn count(&self) -> usize {
        self.by_device.len()
    }

    fn observe(&mut self, claim: &Value) -> Result<()> {
        let uid = text(&claim["metadata"]["uid"]);
        let Some(results) = claim["status"]["allocation"]["devices"]["results"].as_array() else {
            self.release(uid);
            return Ok(());
        };

        for result in results {
            self.take(&format!("{}/{}", text(&result["pool"]), text(&result["device"])), uid)?;
        }
        Ok(())
    }

    fn take(&mut self, device: &str, claim: &str) -> Result<()> {
        match self.by_device.insert(device.to_owned(), claim.to_owned()) {
            Some(holder) => ensure!(holder == claim, "the claims {holder} and {claim} both have {device}"),
            None => self.grants += 1,
        }
        Ok(())
    }

    fn release(&mut self, claim: &str) {
        self.by_device.retain(|_, holder| holder != claim);
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_device_that_two_claims_have_for_a_moment_is_detected() {
        let status = json!({"allocation": {"devices": {"results": [{"pool": "n", "device": "d"}]}}});
        let claim = |uid| json!({"metadata": {"uid": uid}, "status": status});
        let list = json!({"items": [claim("old")]});
        let freed = json!({"type": "DELETED", "object": claim("old")});
        let taken = json!({"type": "MODIFIED", "object": claim("new")});

        assert_eq!(Holders::of_claims(&list, &format!("{freed}\n{taken}")).unwrap().grants, 1);
        assert!(Holders::of_claims(&list, &format!("{taken}\n{freed}")).is_err());
        assert!(Holders::of_driver_log("prepared old n/d\nprepared new n/d\nunprepared old").is_err());
    }
}
