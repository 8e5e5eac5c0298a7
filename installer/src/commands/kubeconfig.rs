//! `xebec kubeconfig`.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use xebec_pki::Authority;

use super::{Location, revoke};
use crate::{
    endpoint::Endpoint,
    files, kubeconfig,
    machine::{Machine, config::parse_duration, keys::active_ca},
};

/// Flags of `xebec kubeconfig`.
#[derive(Args)]
pub struct KubeconfigFlags {
    #[command(flatten)]
    location: Location,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// On a master: print a kubeconfig with a new client certificate. It grants nothing until a role is bound to the user or a group
    Create(Create),
}

#[derive(Args)]
struct Create {
    /// The user's name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    user: String,
    /// A group of the user. Repeatable
    #[arg(long, value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    group: Vec<String>,
    /// Lifetime of the certificate, such as 8h or 90d
    #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = parse_duration)]
    ttl: SignedDuration,
    /// Where the user reaches the API; it must be in cluster.tlsSANs [default: the virtual IP, or this master]
    #[arg(long, value_name = "HOST[:PORT]")]
    server: Option<Endpoint>,
    /// Write this file, readable by its owner only, instead of printing
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
}

pub(super) async fn run(flags: KubeconfigFlags) -> Result<()> {
    let Action::Create(create) = flags.action;
    let machine = Machine::load_master(&flags.location.config_dir)?;
    let document = create.issue(&machine)?;
    // Issuing needs no quorum.
    if let Err(error) = revoke::admit_new(&machine, &create.user, &document).await {
        errln!("warning: if this user was revoked in the last five minutes, so is this certificate: {error:#}");
    }

    match &create.output {
        Some(path) => files::replace(&std::path::absolute(path)?, format!("{document:#}\n"))?,
        None => outln!("{document:#}"),
    }

    if create.group.iter().any(|group| group == "system:masters") {
        errln!("warning: system:masters bypasses RBAC; only `xebec certs revoke` ends this access early");
    }
    errln!("the certificate of {} expires at {:.0}", create.user, Timestamp::now() + create.ttl);
    Ok(())
}

impl Create {
    fn issue(&self, machine: &Machine) -> Result<Value> {
        let ca_end = Timestamp::from_second(active_ca(machine)?.not_after_unix_seconds)?;
        ensure!(self.ttl.as_secs() > 0, "--ttl must be at least 1s");
        ensure!(
            self.ttl <= ca_end.duration_since(Timestamp::now()),
            "--ttl outlasts the CA, which expires at {ca_end}"
        );

        let own = machine.virtual_ip().unwrap_or(machine.installation.address).into();
        let server = self.server.as_ref().unwrap_or(&own);
        server.require_certified(machine)?;

        let dir = machine.cert_dir();
        let authority = Authority::load(&dir.join("ca.crt"), &dir.join("ca.key"))?;
        let issued = authority.issue_user(&self.user, &self.group, Duration::try_from(self.ttl)?);
        let issued = issued.context("failed to issue the certificate")?;
        Ok(kubeconfig::document("xebec", &server.url(), authority.certificate_pem(), &self.user, &issued))
    }
}

#[cfg(test)]
mod tests {
    use base64::{Engine as _, engine::general_purpose::STANDARD};

    use super::*;
    use crate::{machine::keys::Keys, testing};

    fn issue(ttl: &str) -> Result<Value> {
        let (_dir, machine) = testing::machine("");
        Keys::load_or_create(&machine)?.write_files(&machine)?;

        let group = ["a", "b", "c"].map(String::from).into();
        Create { user: "ann".into(), group, ttl: parse_duration(ttl)?, server: None, output: None }.issue(&machine)
    }

    #[test]
    fn the_certificate_has_the_user_every_group_and_the_lifetime() {
        let before = Timestamp::now().as_second();
        let document = issue("2d").unwrap();
        let pem = STANDARD.decode(document["users"][0]["user"]["client-certificate-data"].as_str().unwrap()).unwrap();
        let der = x509_parser::pem::parse_x509_pem(&pem).unwrap().1.contents;

        let identity = xebec_pki::Identity::from_der(&der).unwrap();
        assert_eq!(identity.common_name, "ann");
        assert_eq!(identity.organizations, ["a", "b", "c"]);
        assert!((before..=Timestamp::now().as_second()).contains(&(identity.not_after_unix_seconds - 2 * 86_400)));
    }

    #[test]
    fn a_lifetime_that_cannot_be_kept_is_rejected() {
        for ttl in ["0s", "-1h", "9999d"] {
            assert!(issue(ttl).unwrap_err().to_string().starts_with("--ttl"), "{ttl}");
        }
    }
}
