//! Released methods that have a successor. Rust allows a method only in the crate of its type; all other deprecated items are in
//! the top-level `deprecated/`.

use crate::{
    ClusterMembers, Identity, LeaseTtl, Member, MemberId, RequestFailure, RestoreError, RestoreRevisions,
    RestoredDataDir, TransferCounts,
};
use std::sync::Arc;
use xebec_store_core::LeaseId;
use xebec_store_disk::Loader;

impl Member {
    /// Former name of [`Member::cluster_members`].
    #[deprecated(note = "renamed to `cluster_members`")]
    pub fn roster(&self) -> Arc<ClusterMembers> {
        self.cluster_members()
    }

    /// Former name of [`Member::lease_ttl`].
    #[deprecated(note = "renamed to `lease_ttl`")]
    pub async fn lease_life(&self, id: LeaseId) -> Result<Option<LeaseTtl>, RequestFailure> {
        self.lease_ttl(id).await
    }

    /// Former name of [`Member::is_out_of_space`].
    #[deprecated(note = "renamed to `is_out_of_space`")]
    pub fn lacks_room(&self) -> bool {
        self.is_out_of_space()
    }

    /// Former name of [`Member::successor_with_free_space`].
    #[deprecated(note = "renamed to `successor_with_free_space`")]
    pub fn successor_with_room(&self, is_able: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        self.successor_with_free_space(is_able)
    }

    /// Former name of [`Member::purge_log_soon`].
    #[deprecated(note = "renamed to `purge_log_soon`")]
    pub fn shorten_log_soon(&self) {
        self.purge_log_soon()
    }
}

impl ClusterMembers {
    /// Former name of [`ClusterMembers::is_low_on_space`].
    #[deprecated(note = "renamed to `is_low_on_space`")]
    pub fn is_short_of_room(&self, id: MemberId) -> bool {
        self.is_low_on_space(id)
    }

    /// Former name of [`ClusterMembers::voters_low_on_space`].
    #[deprecated(note = "renamed to `voters_low_on_space`")]
    pub fn voters_short_of_room(&self) -> impl Iterator<Item = MemberId> {
        self.voters_low_on_space()
    }
}

impl RestoredDataDir {
    /// Former name of [`RestoredDataDir::create`].
    #[deprecated(note = "renamed to `create`")]
    pub fn plant<E: From<RestoreError>>(
        &self,
        fill: impl FnOnce(&mut Loader) -> Result<RestoreRevisions, E>,
    ) -> Result<Identity, E> {
        self.create(fill)
    }
}

impl TransferCounts {
    /// Former name of [`TransferCounts::in_flight`].
    #[deprecated(note = "renamed to `in_flight`")]
    pub fn under_way(&self) -> u64 {
        self.in_flight()
    }
}
