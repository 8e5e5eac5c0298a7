//! The put that tells the journal who made a transaction (ADR 0201).
//!
//! It has no compare, so it changes neither the outcome of its transaction nor how that is retried.

use super::{Compare, Store, Txn};
use bytes::Bytes;
use std::sync::Arc;
use xebec_journal_core::{ATTRIBUTION_KEY, Action, Attribution, Author, Keys};

/// The user of the writes that no client has asked for.
pub const OWN_USER: &str = "system:apiserver";

/// The [`Txn::author`] of a write that no client has asked for.
pub fn own_author(verb: &str, subresource: &str) -> Arc<Author> {
    Arc::new(Author { user: OWN_USER.into(), verb: verb.into(), subresource: subresource.into(), ..Author::default() })
}

impl Store {
    /// The key and the value to put in the transaction, if the server keeps a journal and that records it.
    pub(super) fn attribution(&self, txn: &Txn) -> Option<(String, Bytes)> {
        let keys = self.journal_keys.as_ref()?;
        let author = txn.author.as_deref().filter(|_| is_attributed(keys, txn))?;

        let value = Attribution::encode_parts(jiff::Timestamp::now(), author);
        Some(([keys.prefix(), ATTRIBUTION_KEY].concat(), value.into()))
    }
}

fn is_attributed(keys: &Keys, txn: &Txn) -> bool {
    let creates = |key: &str| {
        txn.checks.iter().any(|check| matches!(check, Compare::Unchanged { mod_revision: 0, .. }) && check.key() == key)
    };
    let action = |key: &str| if creates(key) { Action::Create } else { Action::Update };

    txn.puts.iter().any(|(key, _)| keys.is_attributed(key, action(key)))
        || txn.deletes.iter().any(|key| keys.is_attributed(key, Action::Delete))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Outcome, StoreError};
    use crate::testing::{RunningStore, client};
    use xebec_proto::etcdserverpb::maintenance_client::MaintenanceClient;
    use xebec_proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};

    const ATTRIBUTION: &str = "/registry/attribution";

    fn put(path: &str, mod_revision: i64) -> Txn {
        let key = format!("/registry/{path}");
        Txn {
            checks: vec![Compare::Unchanged { key: key.clone(), mod_revision }],
            puts: vec![(key, "1".into())],
            author: Some(own_author("update", "")),
            ..Txn::default()
        }
    }

    async fn committed(store: &Store, txn: &Txn) -> i64 {
        match store.commit(txn).await {
            Ok(Outcome::Committed(revision)) => revision,
            other => panic!("{other:?}"),
        }
    }

    async fn attributed_revision(store: &Store) -> Option<i64> {
        store.get(ATTRIBUTION).await.unwrap().0.map(|kv| kv.mod_revision)
    }

    #[tokio::test]
    async fn the_author_is_committed_with_each_write_but_events_and_renewals() {
        let (running, without_journal) = RunningStore::start().await;
        committed(&without_journal, &put("configmaps/a/x", 0)).await;
        assert_eq!(attributed_revision(&without_journal).await, None);

        let store = client(vec![running.url.clone()]).with_attribution(Some(Keys::new("/registry")));
        let created = committed(&store, &put("leases/a/x", 0)).await;
        committed(&store, &put("leases/a/x", created)).await;
        committed(&store, &put("events/a/x", 0)).await;
        assert!(matches!(store.commit(&put("configmaps/a/x", 0)).await, Ok(Outcome::Failed(_))));

        let kv = store.get(ATTRIBUTION).await.unwrap().0.unwrap();
        assert_eq!(kv.mod_revision, created);
        assert_eq!(Attribution::decode(&kv.value).unwrap().author.user, OWN_USER);
    }

    #[tokio::test]
    async fn a_full_store_takes_a_deletion_without_its_author() {
        let (running, _) = RunningStore::start().await;
        let store = client(vec![running.url.clone()]).with_attribution(Some(Keys::new("/registry")));
        let created = committed(&store, &put("configmaps/a/x", 0)).await;

        let alarm =
            AlarmRequest { action: AlarmAction::Activate.into(), member_id: 1, alarm: AlarmType::Nospace.into() };
        MaintenanceClient::new(store.channel().1).alarm(alarm).await.unwrap();

        let update = put("configmaps/a/x", created);
        assert!(matches!(store.commit(&update).await, Err(StoreError::NoSpace)));
        committed(&store, &Txn { puts: Vec::new(), deletes: vec!["/registry/configmaps/a/x".into()], ..update }).await;
        assert_eq!(attributed_revision(&store).await, Some(created));
    }
}
