//! `xebec token prepare`: the CA and the join tokens of a cluster that does not exist yet (ADR 144).
//!
//! The tokens are ordinary ones. `xebec init --prepared` takes the CA whose hash they hold, and makes them valid.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde::{Deserialize, Serialize};
use xebec_pki::{Authority, CertificateSummary};

use super::token::{self, JoinRole, JoinToken};
use crate::{
    endpoint::Endpoint,
    files::{self, Staging},
    machine::{Machine, keys::KEYS_FILE, records::PREPARED_TOKENS_KEY, store_client::StoreClient},
};

const FORMAT: u32 = 1;
const INIT_FILE: &str = "init.json";

/// Flags of `xebec token prepare`.
#[derive(Args)]
pub struct Prepare {
    /// A new directory for the files
    dir: PathBuf,
    /// Where machines will find the cluster: the first master's address, the virtual IP, a DNS name or a load balancer
    #[arg(long, value_name = "HOST[:PORT]")]
    server: Endpoint,
    /// Number of masters, with the first one
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    masters: u8,
    /// Lifetime of the nodes' token from `xebec init` on, in hours. A master's lasts two
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=87_600))]
    ttl_hours: u32,
}

/// The first master's file. It has no `Debug`: it holds the CA's key.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Prepared {
    format: u32,
    ca_certificate: String,
    ca_key: String,
    master_tokens: Vec<String>,
    node_token: String,
    node_token_hours: u32,
}

impl Prepare {
    pub(super) fn run(&self) -> Result<()> {
        let dir = std::path::absolute(&self.dir)?;
        ensure!(!files::has_entries(&dir), "{} is not empty; machines may have its files already", dir.display());
        files::create_dir(&dir, 0o700)?;

        // An authority hands its key only to a file.
        let authority = Authority::create("kubernetes")?;
        let staging = Staging::create(dir.join("staging"))?;
        authority.write(&staging.0)?;

        let ca_hash = CertificateSummary::from_pem(authority.certificate_pem())?.key_hash;
        let token = || JoinToken::generate(vec![self.server.clone()], ca_hash.clone()).text();
        let prepared = Prepared {
            format: FORMAT,
            ca_certificate: authority.certificate_pem().to_owned(),
            ca_key: std::fs::read_to_string(staging.0.join("ca.key"))?,
            master_tokens: (1..self.masters).map(|_| token()).collect(),
            node_token: token(),
            node_token_hours: self.ttl_hours,
        };

        outln!("# Give each machine its one file from {}, and run there, in any order:", dir.display());
        outln!("xebec init --prepared {INIT_FILE}");
        for (token, number) in prepared.master_tokens.iter().zip(2..) {
            files::write(&dir.join(format!("master-{number}.token")), format!("{token}\n"))?;
            outln!("xebec join --role master --wait 30m --token-file master-{number}.token");
        }
        files::write(&dir.join("node.token"), format!("{}\n", prepared.node_token))?;
        outln!("xebec join --wait 30m --token-file node.token");
        files::write_json(&dir.join(INIT_FILE), &prepared)
    }
}

impl Prepared {
    pub fn read(path: &Path) -> Result<Self> {
        let found: Option<Self> = files::read_json(path)
            .with_context(|| format!("--prepared takes the {INIT_FILE} of `xebec token prepare`"))?;
        let prepared = found.with_context(|| format!("{} does not exist", path.display()))?;
        ensure!(
            prepared.format == FORMAT,
            "{} has format {}; prepare it with this release",
            path.display(),
            prepared.format
        );
        Ok(prepared)
    }

    pub fn server(&self) -> Result<Endpoint> {
        self.node_token.parse::<JoinToken>()?.masters.pop().context("the token names no server")
    }

    /// Fails if the machine has another CA, with which no token would work.
    pub fn require_no_other_ca(&self, machine: &Machine) -> Result<()> {
        let dir = machine.cert_dir();
        let is_ours = match files::read_optional(&dir.join("ca.key"))? {
            Some(key) => key == self.ca_key,
            None => !dir.join("ca.crt").exists() && !dir.join(KEYS_FILE).exists(),
        };
        ensure!(
            is_ours,
            "{} has another CA than the prepared one; leave out --prepared, or run `xebec reset`",
            dir.display()
        );
        Ok(())
    }

    pub fn write_ca(&self, machine: &Machine) -> Result<()> {
        let dir = machine.cert_dir();
        files::create_dir(&dir, 0o755)?;
        files::write(&dir.join("ca.key"), &self.ca_key)?;
        Ok(xebec_machine::files::write_atomically(&dir.join("ca.crt"), &self.ca_certificate, 0o644)?)
    }

    /// Once for a cluster: a repeated `init` must not revive a token that has expired or was deleted.
    pub async fn register_tokens(&self, machine: &Machine) -> Result<()> {
        let store = StoreClient::local(machine)?;
        if store.get(PREPARED_TOKENS_KEY).await?.is_some() {
            outln!("the prepared tokens were made valid before; see `xebec token list`");
            return Ok(());
        }

        // One that exists is from an interrupted run.
        token::register(machine, JoinRole::Node, &self.node_token.parse()?, self.node_token_hours).await?;
        for text in &self.master_tokens {
            token::register(machine, JoinRole::Master, &text.parse()?, JoinRole::Master.default_ttl_hours()).await?;
        }
        store.put(PREPARED_TOKENS_KEY, Vec::new()).await?;
        outln!("the prepared tokens are valid now\nexport KUBECONFIG={}", machine.kubeconfig().display());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        machine::keys::{Keys, active_ca},
        testing,
    };

    #[test]
    fn each_prepared_token_names_the_ca_of_the_first_master() {
        let (dir, machine) = testing::machine("");
        let flags = Prepare {
            dir: dir.path().join("out"),
            server: "api.example.com".parse().unwrap(),
            masters: 3,
            ttl_hours: 1,
        };
        flags.run().unwrap();
        assert!(flags.run().is_err());

        let prepared = Prepared::read(&flags.dir.join(INIT_FILE)).unwrap();
        prepared.write_ca(&machine).unwrap();
        Keys::load_or_create(&machine).unwrap().write_files(&machine).unwrap();
        prepared.require_no_other_ca(&machine).unwrap();
        for name in ["master-2.token", "master-3.token", "node.token"] {
            let token: JoinToken = std::fs::read_to_string(flags.dir.join(name)).unwrap().parse().unwrap();
            assert_eq!(token.ca_hash, active_ca(&machine).unwrap().key_hash);
        }

        let (_other_dir, other) = testing::machine("");
        Keys::load_or_create(&other).unwrap();
        assert!(prepared.require_no_other_ca(&other).is_err());
    }
}
