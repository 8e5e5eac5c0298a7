//! Digests of the [configuration that masters share](xebec_installer_core::internal::shared_config), and their records in the store.

use std::{collections::BTreeMap, fs};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use xebec_installer_core::{
    args,
    internal::shared_config::{Digests, is_shared_flag},
};

use super::{
    Machine,
    keys::{Keys, hash},
    records::SHARED_CONFIG_PREFIX,
    store_client::StoreClient,
};

/// What a master publishes.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub running: Digests,
    pub files: Digests,
}

/// The records of the current members.
#[derive(Default)]
pub struct Published {
    /// `None` if this master has published none.
    pub running: Option<Digests>,
    pub others: BTreeMap<String, Digests>,
}

/// They are salted: a snapshot of the store must not confirm a guess at a key.
pub fn digests(machine: &Machine, keys: &Keys) -> Digests {
    let mut settings = BTreeMap::<String, String>::new();

    let mut names = machine.config.cluster.tls_sans.clone();
    names.sort();
    settings.extend((!names.is_empty()).then(|| ("cluster.tlsSANs".to_owned(), names.join(","))));

    for arg in &machine.config.args.apiserver {
        let (flag, value) = args::split(arg);
        if !is_shared_flag(flag) {
            continue;
        }
        let content =
            args::files(arg).first().map(|path| data_encoding::HEXLOWER.encode(&fs::read(path).unwrap_or_default()));
        *settings.entry(format!("the API server's {flag}")).or_default() += content.as_deref().unwrap_or(value);
    }

    settings.into_iter().map(|(setting, value)| (setting, hash(&format!("{value}{}", keys.sealing_key)))).collect()
}

pub async fn published(machine: &Machine) -> Result<Published> {
    let store = StoreClient::local(machine)?;
    let mut records = store.list::<Record>(SHARED_CONFIG_PREFIX).await?;
    let members = store.members().await?;

    let running = records.remove(&machine.installation.name).map(|own| own.running);
    records.retain(|name, _| members.iter().any(|member| member.name == *name));
    Ok(Published { running, others: records.into_iter().map(|(name, record)| (name, record.files)).collect() })
}
