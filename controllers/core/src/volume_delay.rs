//! Delays the release of a CSI volume with the policy `Delete`, so that an undo can still bring its claim back.
//!
//! A provisioner deletes a volume as soon as it is `Released`. So the volume stays `Bound`, and an annotation says since when its
//! claim is gone. That outlasts a change of leader.
//!
//! - An administrator ends the delay by setting an earlier time, or by deleting the PersistentVolume.
//! - A local volume is not delayed: its node keeps the data.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::json;
use xebec_api::typed::{
    csi::LOCAL_DRIVER,
    enums::{ReclaimPolicy, VolumePhase},
    volume::{CLAIM_GONE_SINCE, is_for},
};

use crate::{action::Action, meta, volume::VolumeObserved};

/// The delay is by the wall clock, and a timer is not.
const RECHECK_MAX: Duration = Duration::from_hours(1);

/// What is done in place of [`crate::volume::reconcile_volume`], if anything.
#[must_use]
pub fn reconcile(observed: &VolumeObserved, delay: Duration, now: Timestamp) -> Option<Vec<Action>> {
    let volume = &*observed.volume;
    let noted = meta::annotation(volume, CLAIM_GONE_SINCE);
    if !has_lost_its_claim(observed) {
        // A later deletion gets the whole delay again.
        return noted.map(|_| vec![note(volume, None)]);
    }
    if delay.is_zero() || !is_delayed(volume) {
        return None;
    }

    let Some(since) = noted.and_then(|text| text.parse::<Timestamp>().ok()) else {
        let message = format!("The claim is gone. The volume is released, and then deleted, in {} s.", delay.as_secs());
        return Some(vec![note(volume, Some(now)), Action::normal(volume, "VolumeDeletionDelayed", message)]);
    };

    let left = meta::until(now, since.checked_add(delay).unwrap_or(Timestamp::MAX))?;
    Some(vec![Action::Wake { after: left.min(RECHECK_MAX) }])
}

fn has_lost_its_claim(VolumeObserved { volume, claim }: &VolumeObserved) -> bool {
    let uid = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref());
    uid.is_some_and(|uid| !uid.is_empty()) && !claim.as_ref().is_some_and(|claim| is_for(volume, claim))
}

fn is_delayed(volume: &PersistentVolume) -> bool {
    let source = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    source.is_some_and(|source| source.driver != LOCAL_DRIVER)
        && ReclaimPolicy::of(volume) == Some(ReclaimPolicy::Delete)
        && VolumePhase::of(volume) == Some(VolumePhase::Bound)
        && !meta::is_deleting(volume)
}

/// At the version that was seen: an undo writes the volume together with its claim.
fn note(volume: &PersistentVolume, since: Option<Timestamp>) -> Action {
    let annotations = json!({ CLAIM_GONE_SINCE: since.map(|time| format!("{time:.0}")) });
    let metadata = json!({ "resourceVersion": volume.metadata.resource_version, "annotations": annotations });
    Action::patch(volume, json!({ "metadata": metadata }))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::testing::{parse, printed, written};

    const DELAY: Duration = Duration::from_secs(600);

    fn volume() -> Value {
        json!({ "metadata": { "name": "v" }, "status": { "phase": "Bound" }, "spec": {
            "claimRef": { "namespace": "a", "name": "c", "uid": "c" },
            "csi": { "driver": "disks.example.com", "volumeHandle": "h" }, "persistentVolumeReclaimPolicy": "Delete" } })
    }

    fn noted() -> Value {
        let mut volume = volume();
        volume["metadata"]["annotations"] = json!({ CLAIM_GONE_SINCE: "1970-01-01T00:00:00Z" });
        volume
    }

    fn without_claim(volume: Value, delay: Duration, second: i64) -> Option<Vec<Action>> {
        let observed = VolumeObserved { volume: parse(volume), claim: None };
        reconcile(&observed, delay, Timestamp::from_second(second).unwrap())
    }

    #[test]
    fn a_csi_volume_is_released_only_after_the_delay() {
        let first = without_claim(volume(), DELAY, 0).unwrap();
        assert_eq!(written(&first)["metadata"]["annotations"], noted()["metadata"]["annotations"]);

        assert_eq!(printed(&without_claim(noted(), DELAY, 599).unwrap()), ["wake after 1s"]);
        assert_eq!(without_claim(noted(), DELAY, 600), None);
    }

    #[test]
    fn no_other_volume_is_delayed() {
        assert_eq!(without_claim(noted(), Duration::ZERO, 0), None);

        for patch in [
            ["spec", "persistentVolumeReclaimPolicy", "Retain"],
            ["status", "phase", "Released"],
            ["metadata", "deletionTimestamp", "1970-01-01T00:00:00Z"],
        ] {
            let mut volume = noted();
            volume[patch[0]][patch[1]] = json!(patch[2]);
            assert_eq!(without_claim(volume, DELAY, 0), None, "{patch:?}");
        }

        let mut local = volume();
        local["spec"]["csi"]["driver"] = json!(LOCAL_DRIVER);
        assert_eq!(without_claim(local, DELAY, 0), None);
    }

    #[test]
    fn a_claim_that_returns_ends_the_delay() {
        let claim = Some(parse(json!({ "metadata": { "namespace": "a", "name": "c", "uid": "c" } })));
        let actions = reconcile(&VolumeObserved { volume: parse(noted()), claim }, DELAY, Timestamp::UNIX_EPOCH);

        assert_eq!(written(&actions.unwrap())["metadata"]["annotations"], json!({ CLAIM_GONE_SINCE: null }));
    }
}
