//! Makes the plan of an undo from what was gathered and what the store holds.

use super::Undo;
use crate::journal::View;
use crate::objects::decode_stored;
use crate::registry::ServedResource;
use crate::services::give_up_taken;
use crate::store::Kv;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use xebec_api::{Status, meta};
use xebec_journal_core::documents::{Ignored, LossReason, StepAction};
use xebec_journal_core::undo::{Decision, Digest, History, Live, Need, Outline, Plan, decide};

/// Live objects that are read with one request. Each may have 1.5 MiB.
pub(super) const READ_AT_ONCE: usize = 16;

/// The decision on one object, and what it rests on.
pub(super) struct Case {
    pub(super) history: History,
    /// What the store holds.
    pub(super) live: Option<Value>,
    /// The revision of that; 0 if it is nothing.
    pub(super) revision: i64,
    pub(super) decision: Decision,
}

impl Undo<'_> {
    /// The resource of a key, unless it is a custom resource's.
    pub(super) fn built_in(&self, key: &str) -> Option<&Arc<ServedResource>> {
        self.resources.served(key).filter(|served| served.descriptor.custom.is_none())
    }

    /// Decides on a key, which holds `stored`. That is not decrypted yet.
    pub(super) async fn case(&self, key: &str, stored: Option<Kv>) -> Result<Case, Status> {
        let history = self.history(key).await?;
        let revision = stored.as_ref().map_or(0, |kv| kv.mod_revision);
        let live = match &stored {
            Some(kv) => self.journal.decode(&self.resources, key, &kv.value).await?.map(|version| Some(version.object)),
            None => Ok(None),
        };

        let decision = match &live {
            Ok(live) => decide(&history, live.as_ref().map(|object| Live { object, revision }), self.terms),
            Err(why) => Decision { losses: vec![LossReason::Unreadable { why: *why }], ..Decision::default() },
        };
        Ok(Case { history, live: live.unwrap_or_default(), revision, decision })
    }

    pub(super) async fn plan(&mut self, view: &View) -> Result<Plan, Status> {
        self.gather(view).await?;

        let mut outlines = Vec::new();
        let keys = self.gathered.keys();
        for keys in keys.chunks(READ_AT_ONCE) {
            let stored = self.pipeline.objects.store.get_encrypted(keys).await?;
            for (key, stored) in keys.iter().zip(stored) {
                let case = self.case(key, stored).await?;
                let mut taken = self.taken_addresses(&case).await?;
                taken.extend(self.lost_volume(&case).await?);

                let mut outline = Outline::of(&case.history, case.decision);
                outline.losses.extend(taken);
                outlines.push(outline);
            }
        }

        let mut present = BTreeSet::new();
        for need in Plan::outside_needs(&outlines) {
            if self.is_present(&need).await? {
                present.insert(need);
            }
        }

        let mut plan = Plan::of(outlines, &present);
        let selector = &self.gathered.selector;
        let ignored = selector.ignored();
        let document = &mut plan.document;
        document.ignored = Ignored { derived: ignored.derived + document.ignored.derived, ..ignored };
        document.digest =
            Digest::of(&self.selection, self.terms.options, self.terms.horizon, selector.selected()).to_string();
        document.gaps = view.gaps(&self.bounds());
        Ok(plan)
    }

    async fn taken_addresses(&self, case: &Case) -> Result<Vec<LossReason>, Status> {
        let Some(write) = case.decision.write.as_ref() else { return Ok(Vec::new()) };
        if !case.history.object.is("", "services") || write.action == StepAction::Delete {
            return Ok(Vec::new());
        }

        let mut service = write.edited.as_ref().unwrap_or(&write.base).clone();
        give_up_taken(&self.pipeline.allocator, &self.pipeline.objects, &mut service, case.live.as_ref()).await
    }

    /// Why a claim that returns does not get its volume. A volume that is gone and has a history says so itself.
    async fn lost_volume(&self, case: &Case) -> Result<Option<LossReason>, Status> {
        let restore = case.decision.write.as_ref().filter(|write| write.action == StepAction::Restore);
        let Some(claim) = restore.map(|write| &write.base) else { return Ok(None) };
        let volume = meta::str_at(claim, &["spec", "volumeName"]).to_owned();
        if !case.history.object.is("", "persistentvolumeclaims") || volume.is_empty() {
            return Ok(None);
        }

        let objects = &self.pipeline.objects;
        let served = objects.served("", "persistentvolumes")?;
        let Some(live) = objects.get(served, "", &volume).await? else {
            let has_history = self.gathered.has(&objects.key(served, "", &volume));
            return Ok((!has_history).then_some(LossReason::VolumeGone { volume }));
        };

        let holder = meta::str_at(&live.object, &["spec", "claimRef", "uid"]);
        Ok((!holder.is_empty() && holder != meta::uid(claim)).then_some(LossReason::VolumeTaken { volume }))
    }

    async fn is_present(&self, need: &Need) -> Result<bool, Status> {
        let objects = &self.pipeline.objects;
        let object = &need.object;
        // The garbage collector leaves an object alone if the kind of its owner is unknown.
        let Some(served) = objects.stored_kind(&object.group, &object.kind) else { return Ok(true) };
        let (Some(kv), _) = objects.store.get(&objects.key(&served, &object.namespace, &object.name)).await? else {
            return Ok(false);
        };

        let (live, _) = decode_stored(&served, &kv.value)?;
        Ok(meta::deletion_timestamp(&live).is_none() && (need.uid.is_empty() || need.uid == meta::uid(&live)))
    }
}
