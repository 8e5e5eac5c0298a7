//! Keeps a node from talking to another cluster that has the same CA (ADR 180).
//!
//! Such a cluster knows none of the node's pods, so the node would stop them and delete their data. The check is part of each TLS
//! handshake: an address, or a load balancer, may lead to either cluster from one connection to the next.
//!
//! A certificate without an ID is accepted, as masters of release 0.4 and masters that were not installed have none. A node that
//! has no ID yet keeps the first one that it sees in a valid certificate.

use std::{
    fs,
    io::ErrorKind,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use rustls::{
    ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use xebec_machine::files::write_atomically;
use xebec_node_core::cluster_id::{self, ClusterId};
use xebec_pki::{CertificateSummary, ServerVerifier, TlsPolicy};

use crate::error::Error;

/// TLS settings, without a client certificate, that accept only masters of the node's own cluster.
pub(crate) fn client_config(ca_file: &Path, data_dir: &Path) -> Result<Arc<ClientConfig>, Error> {
    let verifier = ClusterVerifier::load(ca_file, data_dir)?;

    let builder = ClientConfig::builder_with_provider(xebec_pki::PROVIDER.clone())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default protocol versions");

    // Not dangerous: it adds a condition to the usual verifier.
    Ok(Arc::new(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth()))
}

#[derive(Debug)]
struct ClusterVerifier {
    chains: ServerVerifier,
    id_file: PathBuf,
    own: OnceLock<ClusterId>,
}

impl ClusterVerifier {
    fn load(ca_file: &Path, data_dir: &Path) -> Result<Self, Error> {
        let id_file = data_dir.join(cluster_id::FILE);
        let recorded = match fs::read(&id_file) {
            Ok(content) => ClusterId::parse(&String::from_utf8_lossy(&content)),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(Error::io(id_file.display().to_string(), error)),
        };
        let chains = ServerVerifier::load(ca_file, &TlsPolicy::default())?;
        Ok(Self { chains, id_file, own: recorded.map_or_else(OnceLock::new, OnceLock::from) })
    }

    fn record(&self, id: &ClusterId) {
        tracing::info!(cluster = %id, "cluster ID learned");
        if let Err(error) = write_atomically(&self.id_file, format!("{id}\n"), 0o644) {
            tracing::warn!(%error, "failed to save the cluster's ID; the next start learns it again");
        }
    }
}

impl ServerCertVerifier for ClusterVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self.chains.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        let certificate = CertificateSummary::from_der(end_entity).map_err(handshake_error)?;
        let Some(served) = ClusterId::in_names(&certificate.alternative_names) else { return verified };

        if verified.is_ok() && self.own.set(served.clone()).is_ok() {
            self.record(&served);
        }

        // Also if the other cluster has a CA of its own: this error says more than "unknown issuer".
        match self.own.get() {
            Some(own) if *own != served => Err(refuse(own, &served, &certificate)),
            _ => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// Logs here, because the client's next attempt may succeed at another master, and then nobody reports this one.
fn refuse(own: &ClusterId, served: &ClusterId, certificate: &CertificateSummary) -> rustls::Error {
    let addresses = certificate.alternative_names.iter().filter_map(|name| name.parse::<IpAddr>().ok());
    let addresses: Vec<_> = addresses.filter(|address| !address.is_loopback()).collect();
    tracing::error!(
        ?addresses,
        its_cluster = %served,
        own_cluster = %own,
        "a master of another cluster answered; this node ignores it and keeps its pods. Run `xebec reset` on that master and \
         join it to this cluster, or, to move this node there and stop its pods, run `xebec join --force` here"
    );
    handshake_error(format_args!("the master belongs to another cluster, {served}"))
}

fn handshake_error(reason: impl ToString) -> rustls::Error {
    rustls::Error::General(reason.to_string())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::pem::PemObject as _;
    use tempfile::TempDir;
    use xebec_pki::{Authority, CertificateRequest, Usage};

    use super::*;
    use crate::bootstrap::Identities;

    fn id(digit: &str) -> ClusterId {
        ClusterId::parse(&digit.repeat(32)).unwrap()
    }

    /// The data directory of a node that trusts `authority`.
    fn node_of(authority: &Authority) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::write(Identities::new(dir.path()).unwrap().ca(), authority.certificate_pem()).unwrap();
        dir
    }

    fn start(dir: &TempDir) -> ClusterVerifier {
        ClusterVerifier::load(&Identities::new(dir.path()).unwrap().ca(), dir.path()).unwrap()
    }

    fn meet(verifier: &ClusterVerifier, authority: &Authority, cluster: Option<ClusterId>) -> Result<(), String> {
        let address = IpAddr::from([127, 0, 0, 1]);
        let request = CertificateRequest {
            common_name: "kube-apiserver".into(),
            organization: None,
            dns_names: cluster.iter().map(ClusterId::dns_name).collect(),
            addresses: vec![address],
            usages: vec![Usage::Server],
            validity: Duration::from_hours(1),
        };
        let pem = authority.issue(&request).unwrap().certificate_pem;
        let leaf = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();

        let verified = verifier.verify_server_cert(&leaf, &[], &address.into(), &[], UnixTime::now());
        verified.map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn a_node_refuses_another_cluster_with_its_ca_also_after_a_restart() {
        let authority = Authority::create("ca").unwrap();
        let dir = node_of(&authority);
        let first_run = start(&dir);
        meet(&first_run, &authority, Some(id("a"))).unwrap();

        for verifier in [first_run, start(&dir)] {
            assert!(meet(&verifier, &authority, Some(id("b"))).unwrap_err().contains("another cluster"));
            meet(&verifier, &authority, Some(id("a"))).unwrap();
        }
    }

    #[test]
    fn a_master_without_an_id_is_accepted_before_and_after_the_node_has_one() {
        let authority = Authority::create("ca").unwrap();
        let dir = node_of(&authority);
        let verifier = start(&dir);

        for cluster in [None, Some(id("a")), None] {
            meet(&verifier, &authority, cluster).unwrap();
        }
        assert_eq!(start(&dir).own.get(), Some(&id("a")));
    }

    #[test]
    fn a_certificate_of_an_unknown_ca_is_refused_and_teaches_no_id_until_the_bundle_has_that_ca() {
        let dir = node_of(&Authority::create("ca").unwrap());
        let verifier = start(&dir);
        let next = Authority::create("next").unwrap();
        for cluster in [None, Some(id("b"))] {
            meet(&verifier, &next, cluster).unwrap_err();
        }
        assert_eq!(verifier.own.get(), None);

        write_atomically(&Identities::new(dir.path()).unwrap().ca(), next.certificate_pem(), 0o644).unwrap();
        meet(&verifier, &next, Some(id("a"))).unwrap();
    }
}
