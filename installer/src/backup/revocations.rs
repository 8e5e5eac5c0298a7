//! Carries the revoked certificates (ADR 143) of a master's store into the backup that replaces it.
//!
//! They are added to the snapshot before the new store is built from it. So no API server ever runs without them, and an
//! interrupted restore has nothing to remember.

use std::{collections::BTreeSet, path::Path, time::Duration};

use anyhow::{Result, ensure};
use xebec_pki::{REVOKED_CLIENTS_KEY, RevokedClients};

use super::snapshot;
use crate::{
    files::Staging,
    machine::{Machine, store_client::StoreClient, store_dir},
    wait::retry,
};

/// A master that keeps failing holds its data's lock for a moment at each start.
const EXPORT_RETRY_MAX: Duration = Duration::from_secs(2);

/// The list in this master's own member, whether that runs or not, and without a quorum. `staging` has room for a snapshot.
pub async fn of_master(machine: &Machine, staging: &Path) -> Result<RevokedClients> {
    if let Ok(list) = of_running_master(machine).await {
        return Ok(list);
    }
    ensure!(store_dir::has_member(&machine.store_dir()), "this master has no store");
    of_stopped_store(machine, &machine.store_dir(), staging).await
}

/// `staging` has room for a snapshot.
pub async fn of_stopped_store(machine: &Machine, store: &Path, staging: &Path) -> Result<RevokedClients> {
    let dir = Staging::create(staging.join("old-store"))?;
    let exported = dir.0.join("snapshot.db");
    retry(EXPORT_RETRY_MAX, async || store_dir::export(store, &exported).await).await?;
    parse(snapshot::get(&exported, &machine.registry_key(REVOKED_CLIENTS_KEY))?.as_deref())
}

pub async fn of_running_master(machine: &Machine) -> Result<RevokedClients> {
    let found = StoreClient::local(machine)?.get_serializable(&machine.registry_key(REVOKED_CLIENTS_KEY)).await?;
    parse(found.as_ref().map(|found| &found.value[..]))
}

/// Adds `revoked` to the list in a snapshot for `machine`. Returns the users for whom that changes something.
pub fn add_to_snapshot(machine: &Machine, path: &Path, revoked: &RevokedClients) -> Result<BTreeSet<String>> {
    let key = machine.registry_key(REVOKED_CLIENTS_KEY);
    let mut list = parse(snapshot::get(path, &key)?.as_deref())?;

    let users = merge(&mut list, revoked);
    if !users.is_empty() {
        snapshot::put(path, &key, serde_json::to_vec(&list)?)?;
    }
    Ok(users)
}

fn parse(stored: Option<&[u8]>) -> Result<RevokedClients> {
    Ok(stored.map(serde_json::from_slice).transpose()?.unwrap_or_default())
}

/// Makes `list` cover what `other` covers too. Returns the users whose entries have changed.
fn merge(list: &mut RevokedClients, other: &RevokedClients) -> BTreeSet<String> {
    let mut changed = BTreeSet::new();
    for (key, entry) in &other.keys {
        if list.keys.insert(key.clone(), entry.clone()).is_none() {
            changed.insert(entry.user.clone());
        }
    }

    for (user, entry) in &other.users {
        // A later revocation covers all that an earlier one does. One at the same time may have exempted more new keys.
        let is_newer = list.users.get(user).is_none_or(|own| {
            (entry.revoked_unix_seconds, entry.later_keys.len()) > (own.revoked_unix_seconds, own.later_keys.len())
        });
        if is_newer {
            list.users.insert(user.clone(), entry.clone());
            changed.insert(user.clone());
        }
    }
    changed
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing;

    fn list(keys: &[(&str, &str)], users: &[(&str, i64)]) -> RevokedClients {
        let keys = keys.iter().map(|(key, user)| (*key, json!({"user": user, "revokedUnixSeconds": 1})));
        let users = users.iter().map(|(user, time)| (*user, json!({"revokedUnixSeconds": time, "laterKeys": []})));
        serde_json::from_value(json!({"keys": Value::from_iter(keys), "users": Value::from_iter(users)})).unwrap()
    }

    #[test]
    fn a_restore_in_place_keeps_the_revocations_of_both_stores() {
        let (dir, machine) = testing::machine("");
        let path = dir.path().join("snapshot.db");
        snapshot::create(&path, &Default::default(), &mut |_| Ok(())).unwrap();
        let backup = list(&[("k1", "ann")], &[("bob", 100), ("eve", 300)]);
        add_to_snapshot(&machine, &path, &backup).unwrap();

        let old_store = list(&[("k2", "joe")], &[("bob", 200), ("eve", 200), ("sue", 200)]);
        let added = add_to_snapshot(&machine, &path, &old_store).unwrap();
        assert_eq!(Vec::from_iter(added), ["bob", "joe", "sue"]);

        let restored = parse(snapshot::get(&path, "/registry/revokedclients").unwrap().as_deref()).unwrap();
        assert_eq!(restored, list(&[("k1", "ann"), ("k2", "joe")], &[("bob", 200), ("eve", 300), ("sue", 200)]));
        assert!(add_to_snapshot(&machine, &path, &old_store).unwrap().is_empty());
    }
}
