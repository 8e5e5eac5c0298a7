//! What goes back in a restore, for its plan. A lost write may have been a security decision, so those are named.

use std::collections::BTreeSet;

use crate::names::listed;

/// What becomes of the certificates that were revoked after the backup.
#[derive(Debug)]
pub enum Revocations {
    /// They are taken from the old store, and concern these users.
    Kept(BTreeSet<String>),
    /// Why the old store's list is not known.
    Lost(String),
}

/// Whether the cluster's CAs and keys differ from the backup's.
#[derive(Clone, Copy, Debug)]
pub enum Keyring {
    Same,
    Rotated,
    Unknown,
}

/// What a restore has done to the backup's PersistentVolumes.
#[derive(Debug, Default)]
pub struct Volumes {
    /// Those that were about to be deleted.
    pub retained: Vec<String>,
    /// The number of those that are encrypted, and so were left as they are.
    pub unreadable: usize,
}

/// The restore whose losses are listed.
#[derive(Debug)]
pub enum Rollback {
    Backup {
        revocations: Revocations,
        keyring: Keyring,
    },
    /// To this master's own data, which may be behind the other masters'.
    ThisMaster {
        is_only_master: bool,
    },
    /// To the store that an interrupted restore has built.
    Staged,
}

/// One line for each kind of thing that goes back.
pub fn list(rollback: &Rollback) -> Vec<String> {
    const ACCESS: &str = "access goes back: deleted RBAC bindings, ServiceAccounts and node tokens work again, and Secrets have \
        their old values";
    const RULES: &str =
        "NetworkPolicies, admission policies, webhooks, the manifests and the Kubernetes version go back";
    const PODS: &str = "pods that the restored store does not know are stopped; the data of volumes does not go back";

    let mut lines = Vec::new();
    match rollback {
        Rollback::ThisMaster { is_only_master: true } => return lines,
        Rollback::ThisMaster { is_only_master: false } => {
            lines.push("if this master was behind, revocations and rotations that it missed go back, and so does the following".into());
        }
        Rollback::Staged => {
            lines.push("revocations and keys are as the interrupted restore's plan said; if it was of a backup, the following holds".into());
        }
        Rollback::Backup { revocations, keyring } => {
            lines.push(of_revocations(revocations));
            lines.extend(of_keyring(*keyring));
        }
    }
    lines.extend([ACCESS, RULES, PODS].map(String::from));
    lines
}

pub fn of_volumes(volumes: &Volumes) -> Vec<String> {
    let mut lines = Vec::new();
    if !volumes.retained.is_empty() {
        lines.push(format!(
            "the backup was deleting {} PersistentVolumes, which may have been rescued since: {}; they get the reclaim policy \
             Retain, so set Delete again on those that are to go",
            volumes.retained.len(),
            listed(&volumes.retained)
        ));
    }
    if volumes.unreadable > 0 {
        lines.push(format!(
            "{} PersistentVolumes are encrypted, and were not checked: those that the backup was deleting lose their data",
            volumes.unreadable
        ));
    }
    lines
}

/// `keys` are those whose value at the restored moment was purged from the journal.
pub fn of_purged(keys: &BTreeSet<String>) -> Option<String> {
    (!keys.is_empty()).then(|| {
        format!(
            "these objects' last changes were purged from the journal, so they are older or missing: {}",
            listed(keys)
        )
    })
}

fn of_revocations(revocations: &Revocations) -> String {
    match revocations {
        Revocations::Kept(users) if users.is_empty() => "revoked certificates stay revoked".into(),
        Revocations::Kept(users) => {
            format!("revoked certificates stay revoked, also those of {}, which the backup accepts", listed(users))
        }
        Revocations::Lost(reason) => {
            format!(
                "certificates that were revoked after the backup work again ({reason}); repeat `xebec certs revoke`"
            )
        }
    }
}

fn of_keyring(keyring: Keyring) -> Option<String> {
    const EFFECT: &str =
        "retired ones are trusted again, and what the new ones signed is not; repeat `xebec certs rotate`";
    match keyring {
        Keyring::Same => None,
        Keyring::Rotated => Some(format!("CAs or keys were rotated after the backup, and go back: {EFFECT}")),
        Keyring::Unknown => Some(format!("if CAs or keys were rotated after the backup, they go back: {EFFECT}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(revocations: Revocations, keyring: Keyring) -> String {
        list(&Rollback::Backup { revocations, keyring }).join("\n")
    }

    #[test]
    fn a_plan_says_which_security_decisions_go_back() {
        let in_place = text(Revocations::Kept(["alice".to_owned()].into()), Keyring::Same);
        assert!(in_place.contains("stay revoked, also those of alice,") && in_place.contains("RBAC"), "{in_place}");
        assert!(!in_place.contains("rotate"), "{in_place}");

        let rotated = text(Revocations::Kept(BTreeSet::new()), Keyring::Rotated);
        assert!(rotated.contains("retired ones are trusted again"), "{rotated}");

        let elsewhere = text(Revocations::Lost("no old store".into()), Keyring::Unknown);
        assert!(elsewhere.contains("work again (no old store)") && elsewhere.contains("if CAs or keys"), "{elsewhere}");
    }

    #[test]
    fn nothing_goes_back_only_if_the_only_master_restores_its_own_data() {
        assert!(list(&Rollback::ThisMaster { is_only_master: true }).is_empty());
        for rollback in [Rollback::ThisMaster { is_only_master: false }, Rollback::Staged] {
            assert!(list(&rollback).join("\n").contains("RBAC"));
        }
    }
}
