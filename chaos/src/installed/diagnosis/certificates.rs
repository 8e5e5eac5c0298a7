//! Faults of certificates. A replacement has the names of the original, so that it has exactly one defect.

use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Result;
use xebec_chaos_core::diagnosis::verdict::Culprit;
use xebec_cluster::Host as Node;
use xebec_pki::{Authority, CertificateRequest, CertificateSummary, Issued, Usage};

use super::injection::{Injection, Machine as _};
use crate::installed::{
    cluster::words,
    host::Host as Master,
    testbed::{Nodes, Testbed},
};

const YEAR: Duration = Duration::from_secs(365 * 86_400);

#[derive(Clone, Copy)]
pub(super) enum Defect {
    /// It is signed by another cluster's CA.
    Foreign,
    Expired,
}

impl<'run> Injection<'run> {
    /// `stem` is the path in `pki`, without an extension. The master restarts with it.
    pub fn replace_master_certificate(
        &mut self,
        master: &'run Master,
        stem: &'static str,
        defect: Defect,
    ) -> Result<Culprit> {
        master.kill()?;
        self.replace(master.config_dir().join("pki"), stem, defect)?;
        self.on_heal(|| master.kill());
        master.start().map(|()| master.culprit())
    }

    pub fn replace_node_certificate(
        &mut self,
        node: &'run Node,
        stem: &'static str,
        defect: Defect,
    ) -> Result<Culprit> {
        let nodes = &self.testbed.nodes;
        nodes.agent(node).stop()?;
        self.replace(Nodes::certificates(node), stem, defect)?;
        self.on_heal(|| nodes.agent(node).kill());
        nodes.power_on(node).map(|()| node.culprit())
    }

    fn replace(&mut self, dir: PathBuf, stem: &'static str, defect: Defect) -> Result<()> {
        let read = |extension| fs::read_to_string(dir.join(format!("{stem}.{extension}")));
        let original = Issued { certificate_pem: read("crt")?, key_pem: read("key")? };

        let (authority, validity) = match defect {
            Defect::Foreign => (Authority::create("kubernetes")?, YEAR),
            Defect::Expired => (cluster_authority(self.testbed)?, Duration::ZERO),
        };
        let request = request_like(&CertificateSummary::from_pem(&original.certificate_pem)?, validity);
        authority.issue(&request)?.write(&dir, stem)?;

        self.on_heal(move || Ok(original.write(&dir, stem)?));
        Ok(())
    }

    pub fn revoke(&mut self, node: &'run Node) -> Result<Culprit> {
        let Testbed { cluster, nodes, .. } = self.testbed;
        let revoke = |flags: &str, file: &Path| {
            let command = [words(&format!("certs revoke{flags}")), vec![file.display().to_string()]].concat();
            cluster.require(&cluster.hosts[0], &command).map(drop)
        };

        // A copy: the node may get another certificate meanwhile.
        let file = node.dir.join("revoked.crt");
        fs::copy(Nodes::certificates(node).join("kubelet-client.crt"), &file)?;
        revoke("", &file)?;

        self.on_heal(move || {
            let listed = cluster.require(&cluster.hosts[0], &words("certs revoked"))?;
            if listed.contains(&node.name) {
                revoke(" --undo", &file)?;
            }
            // It would wait out its backoff.
            nodes.agent(node).kill()
        });
        Ok(node.culprit())
    }
}

fn cluster_authority(testbed: &Testbed<'_>) -> Result<Authority> {
    let dir = testbed.cluster.hosts[0].config_dir().join("pki");
    Ok(Authority::load(&dir.join("ca.crt"), &dir.join("ca.key"))?)
}

fn request_like(original: &CertificateSummary, validity: Duration) -> CertificateRequest {
    let attribute =
        |prefix: &str| original.subject.split(',').find_map(|part| part.trim().strip_prefix(prefix)).map(str::to_owned);
    let names = original.alternative_names.iter();

    CertificateRequest {
        common_name: attribute("CN=").unwrap_or_default(),
        organization: attribute("O="),
        dns_names: names.clone().filter(|name| name.parse::<IpAddr>().is_err()).cloned().collect(),
        addresses: names.filter_map(|name| name.parse().ok()).collect(),
        usages: vec![Usage::Server, Usage::Client],
        validity,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_has_the_subject_and_the_names_of_the_original() {
        let request = CertificateRequest {
            common_name: "system:node:n1".into(),
            organization: Some("system:nodes".into()),
            dns_names: vec!["n1".into()],
            addresses: vec![[10, 77, 0, 21].into()],
            usages: vec![Usage::Server],
            validity: YEAR,
        };
        let issued = Authority::create("ca").unwrap().issue(&request).unwrap();

        let like = request_like(&CertificateSummary::from_pem(&issued.certificate_pem).unwrap(), YEAR);

        assert_eq!((like.common_name, like.organization), (request.common_name, request.organization));
        assert_eq!((like.dns_names, like.addresses), (request.dns_names, request.addresses));
    }
}
