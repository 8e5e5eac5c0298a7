//! The CAs' dates, and the archives that the masters' retention only names.

use std::collections::BTreeMap;

use anyhow::Result;
use jiff::Timestamp;
use xebec_installer_core::{
    health::{
        Finding,
        aging::{self, Authority},
    },
    survey::Member,
};

use crate::{
    machine::{Machine, records::OLD_ARCHIVES_PREFIX, store_client::StoreClient},
    maintenance::retention::OldArchives,
};

/// All masters have the same CAs. This master's report says if their files cannot be read.
pub(super) fn of_authorities(machine: &Machine, now: Timestamp) -> Option<Finding> {
    let mut authorities = Vec::new();
    for (file, summary) in machine.certificates().ok()?.summaries().ok()? {
        if file.ends_with("ca.crt") {
            let not_before = Timestamp::from_second(summary.not_before_unix_seconds).ok()?;
            let not_after = Timestamp::from_second(summary.not_after_unix_seconds).ok()?;
            authorities.push(Authority { file, not_before, not_after });
        }
    }
    aging::of_authorities(&authorities, now)
}

/// One finding for each place, which masters may share.
pub(super) async fn of_old_archives(machine: &Machine, members: &[Member]) -> Result<Vec<Finding>> {
    let mut published = StoreClient::local(machine)?.list::<OldArchives>(OLD_ARCHIVES_PREFIX).await?;
    published.retain(|master, _| members.iter().any(|member| member.name == *master));

    let mut findings = BTreeMap::new();
    for (master, places) in &published {
        for (place, former) in places {
            findings.entry(place).or_insert_with(|| aging::of_old_archives(master, place, former));
        }
    }
    Ok(findings.into_values().collect())
}
