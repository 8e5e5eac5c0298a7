//! The certificates of one master: which there are, and when each is issued again.

use std::{
    collections::BTreeSet,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{Authority, CertificateRequest, CertificateSummary, Error, MasterNames, Usage, reload::ReloadingKey};

/// A year, as kubeadm's certificates.
const VALIDITY: Duration = Duration::from_secs(365 * 24 * 3600);
/// The cluster CA as its predecessors signed it. The API server presents these, so that clients that trust only an earlier CA,
/// such as running pods, still verify it.
pub(crate) const CROSS_SIGNED_FILE: &str = "ca-cross-signed.crt";

/// One certificate: its file stem, its CA's file stem, and its content.
struct Leaf {
    stem: &'static str,
    authority: &'static str,
    request: CertificateRequest,
}

/// The certificates in a master's certificate directory, which also holds the CAs with their keys.
pub struct MasterCertificates {
    dir: PathBuf,
    leaves: Vec<Leaf>,
}

impl MasterCertificates {
    /// `api_dns_names` are further names of the API server, such as its load balancer's.
    pub fn new(dir: &Path, names: &MasterNames, api_dns_names: &[String]) -> Self {
        let host = CertificateRequest {
            dns_names: vec![names.host.clone(), "localhost".into()],
            addresses: names.addresses.clone(),
            usages: vec![Usage::Server, Usage::Client],
            ..client(&names.host, None)
        };

        let mut api =
            CertificateRequest { common_name: "kube-apiserver".into(), usages: vec![Usage::Server], ..host.clone() };
        api.dns_names.extend(["kubernetes", "kubernetes.default", "kubernetes.default.svc"].map(String::from));
        api.dns_names.push(format!("kubernetes.default.svc.{}", names.cluster_domain));
        api.dns_names.extend_from_slice(api_dns_names);
        api.addresses.extend(&names.api_addresses);

        let leaves = [
            ("apiserver", "ca", api),
            ("apiserver-kubelet-client", "ca", client("kube-apiserver-kubelet-client", None)),
            ("scheduler", "ca", client("system:kube-scheduler", None)),
            ("controller-manager", "ca", client("system:kube-controller-manager", None)),
            ("admin", "ca", client("kubernetes-admin", Some("system:masters"))),
            ("etcd/server", "etcd/ca", host.clone()),
            ("etcd/peer", "etcd/ca", host),
            ("apiserver-etcd-client", "etcd/ca", client("kube-apiserver-etcd-client", None)),
            ("front-proxy-client", "front-proxy-ca", client("front-proxy-client", None)),
        ];
        Self {
            dir: dir.to_owned(),
            leaves: leaves.map(|(stem, authority, request)| Leaf { stem, authority, request }).into(),
        }
    }

    /// The file name and summary of each CA and each certificate.
    ///
    /// # Errors
    /// A file is missing or malformed.
    pub fn summaries(&self) -> Result<Vec<(String, CertificateSummary)>, Error> {
        let authorities: BTreeSet<_> = self.leaves.iter().map(|leaf| leaf.authority).collect();
        let stems = authorities.into_iter().chain(self.leaves.iter().map(|leaf| leaf.stem));
        stems.map(|stem| Ok((format!("{stem}.crt"), self.summary(stem)?))).collect()
    }

    /// The time in which all certificates but the CAs are valid, in seconds since the epoch.
    ///
    /// # Errors
    /// A file is missing or malformed.
    pub fn validity(&self) -> Result<std::ops::Range<i64>, Error> {
        let mut validity = i64::MIN..i64::MAX;
        for leaf in &self.leaves {
            let found = self.summary(leaf.stem)?;
            validity =
                validity.start.max(found.not_before_unix_seconds)..validity.end.min(found.not_after_unix_seconds);
        }
        Ok(validity)
    }

    /// Whether a certificate is missing or unusable, has other names or another CA than it should, or is due for renewal.
    pub fn needs_renewal(&self, now_unix_seconds: i64) -> bool {
        !self.leaves.iter().all(|leaf| self.is_current(leaf, now_unix_seconds).unwrap_or(false))
    }

    /// Issues every certificate on a new key.
    ///
    /// # Errors
    /// A CA cannot be loaded, or a file cannot be written.
    pub fn issue_all(&self) -> Result<(), Error> {
        for leaf in &self.leaves {
            self.issue(leaf)?;
        }
        Ok(())
    }

    /// Issues the certificates that have no file.
    pub(crate) fn issue_missing(&self) -> Result<(), Error> {
        for leaf in &self.leaves {
            if !self.file(leaf.stem, "crt").exists() {
                self.issue(leaf)?;
            }
        }
        Ok(())
    }

    fn file(&self, stem: &str, extension: &str) -> PathBuf {
        self.dir.join(format!("{stem}.{extension}"))
    }

    fn summary(&self, stem: &str) -> Result<CertificateSummary, Error> {
        let path = self.file(stem, "crt");
        let pem = fs::read_to_string(&path).map_err(|e| Error::file(&path, e))?;
        CertificateSummary::from_pem(&pem).map_err(|e| Error::malformed(&path, e))
    }

    fn is_current(&self, leaf: &Leaf, now_unix_seconds: i64) -> Result<bool, Error> {
        // Fails if a crash came between writing the key and the certificate.
        ReloadingKey::load(&self.file(leaf.stem, "crt"), &self.file(leaf.stem, "key"))?;
        let found = self.summary(leaf.stem)?;
        let addresses = leaf.request.addresses.iter().map(ToString::to_string);
        let names: BTreeSet<_> = leaf.request.dns_names.iter().cloned().chain(addresses).collect();

        // A renewal, and the restart that it takes, would not make such a certificate last longer.
        let authority = self.summary(leaf.authority)?;
        let ends_with_authority = found.not_after_unix_seconds == authority.not_after_unix_seconds
            && now_unix_seconds <= found.not_after_unix_seconds;

        // Earlier releases issued certificates that outlast their CA by their dates.
        let has_ended_with_authority = now_unix_seconds > authority.not_after_unix_seconds
            && crate::issuer::is_from_before_the_end(found.not_before_unix_seconds, authority.not_after_unix_seconds);

        Ok(found.issuer == authority.subject
            && !has_ended_with_authority
            && found.alternative_names == names
            && found.not_before_unix_seconds <= now_unix_seconds
            && (ends_with_authority || !found.is_due_for_renewal(now_unix_seconds)))
    }

    fn issue(&self, leaf: &Leaf) -> Result<(), Error> {
        let authority = Authority::load(&self.file(leaf.authority, "crt"), &self.file(leaf.authority, "key"))?;
        let mut issued = authority.issue(&leaf.request)?;
        if leaf.authority == "ca" {
            let path = self.dir.join(CROSS_SIGNED_FILE);
            match fs::read_to_string(&path) {
                Ok(cross_signed) => issued.certificate_pem += &cross_signed,
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(Error::file(&path, error)),
            }
        }
        issued.write(&self.dir, leaf.stem)
    }
}

pub(crate) fn client(common_name: &str, organization: Option<&str>) -> CertificateRequest {
    CertificateRequest {
        common_name: common_name.to_owned(),
        organization: organization.map(str::to_owned),
        dns_names: Vec::new(),
        addresses: Vec::new(),
        usages: vec![Usage::Client],
        validity: VALIDITY,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterAuthorities;

    const DAY_SECONDS: i64 = 24 * 3600;

    #[test]
    fn certificates_are_renewed_after_two_thirds_of_their_life_and_when_they_no_longer_fit() {
        let dir = tempfile::tempdir().unwrap();
        ClusterAuthorities::load_or_create(dir.path()).unwrap();
        let addresses = vec!["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
        let names = MasterNames { host: "m1".into(), addresses, api_addresses: vec![], cluster_domain: "local".into() };
        let certificates = MasterCertificates::new(dir.path(), &names, &[]);
        let now = jiff::Timestamp::now().as_second();
        assert!(certificates.needs_renewal(now), "there are none yet");
        certificates.issue_all().unwrap();
        let due = |days: i64| certificates.needs_renewal(now + days * DAY_SECONDS);
        assert_eq!([-1, 0, 242, 244, 400].map(due), [true, false, false, true, true]);
        assert!(MasterCertificates::new(dir.path(), &names, &["api.example.com".into()]).needs_renewal(now));
        fs::copy(dir.path().join("admin.key"), dir.path().join("scheduler.key")).unwrap();
        assert!(due(0), "a key does not belong to its certificate");
    }

    #[test]
    fn certificates_end_with_their_ca_and_are_then_not_renewed_in_vain() {
        let dir = tempfile::tempdir().unwrap();
        ClusterAuthorities::load_or_create(dir.path()).unwrap();
        let key = crate::private_key::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.not_after = (std::time::SystemTime::now() + Duration::from_hours(50 * 24)).into();
        fs::write(dir.path().join("ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(dir.path().join("ca.key"), key.serialize_pem()).unwrap();

        let names =
            MasterNames { host: "m1".into(), addresses: vec![], api_addresses: vec![], cluster_domain: "a".into() };
        let certificates = MasterCertificates::new(dir.path(), &names, &[]);
        certificates.issue_all().unwrap();
        let end = certificates.summary("ca").unwrap().not_after_unix_seconds;
        assert_eq!(certificates.summary("admin").unwrap().not_after_unix_seconds, end);
        assert_eq!([end - DAY_SECONDS, end + 1].map(|now| certificates.needs_renewal(now)), [false, true]);

        let authority = Authority::load(&dir.path().join("ca.crt"), &dir.path().join("ca.key")).unwrap();
        let request = crate::KeyAndRequest::generate("jo", None, &[], &[]).unwrap().request_pem;
        let signed =
            authority.sign_csr(&request, &crate::SignOptions { usages: vec![Usage::Client], validity: VALIDITY });
        assert_eq!(CertificateSummary::from_pem(&signed.unwrap()).unwrap().not_after_unix_seconds, end);
    }
}
