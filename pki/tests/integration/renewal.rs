//! Handshakes before and after files were replaced, with one configuration each side.

use std::{fs, net::Ipv4Addr, path::Path, sync::Arc, time::Duration};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use xebec_pki::{
    Authority, CertificateRequest, ClientTls, ServerTls, TlsPolicy, Usage, client_config, client_config_with,
    server_config_with,
};

fn issue(authority: &Authority, dir: &Path, stem: &str, common_name: &str) {
    let request = CertificateRequest {
        common_name: common_name.into(),
        organization: None,
        dns_names: vec![format!("{common_name}.example")],
        addresses: vec![Ipv4Addr::LOCALHOST.into()],
        usages: vec![Usage::Server, Usage::Client],
        validity: Duration::from_secs(600),
    };
    authority.issue(&request).unwrap().write(dir, stem).unwrap();
    fs::write(dir.join("ca.crt"), authority.certificate_pem()).unwrap();
}

/// Both configurations, from the files of one directory.
fn both(dir: &Path, policy: &TlsPolicy) -> (Arc<ServerConfig>, Arc<ClientConfig>) {
    let file = |name: &str| dir.join(name);
    let server = ServerTls {
        cert: file("server.crt"),
        key: file("server.key"),
        client_ca: Some(file("ca.crt")),
        require_client_cert: true,
        alpn: vec![],
    };
    let client =
        ClientTls { ca: file("ca.crt"), cert: Some(file("client.crt")), key: Some(file("client.key")), alpn: vec![] };
    (server_config_with(&server, policy).unwrap(), client_config(&client).unwrap())
}

/// Shakes hands over a pipe; the server's certificate as the client saw it, if both were content.
async fn shake((server, client): &(Arc<ServerConfig>, Arc<ClientConfig>)) -> Option<Vec<u8>> {
    let (near, far) = tokio::io::duplex(1 << 16);
    let acceptor = tokio_rustls::TlsAcceptor::from(server.clone());
    let serving = tokio::spawn(async move {
        let mut stream = acceptor.accept(far).await.ok()?;
        stream.write_all(b"x").await.ok()
    });
    let connector = tokio_rustls::TlsConnector::from(client.clone());
    let mut stream = connector.connect("127.0.0.1".try_into().unwrap(), near).await.ok()?;
    // With TLS 1.3 a refusal of the client comes after its handshake.
    stream.read_u8().await.ok()?;
    serving.await.unwrap()?;
    Some(stream.get_ref().1.peer_certificates().unwrap()[0].to_vec())
}

#[tokio::test]
async fn certificates_and_authorities_are_followed_on_both_sides_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let one = Authority::create("one").unwrap();
    let two = Authority::create("two").unwrap();
    issue(&one, dir.path(), "server", "s");
    issue(&one, dir.path(), "client", "c");
    let configs = both(dir.path(), &TlsPolicy::default());
    let first = shake(&configs).await.expect("all is of one authority");
    assert_eq!(shake(&configs).await.unwrap(), first);
    issue(&one, dir.path(), "server", "s");
    let renewed = shake(&configs).await.expect("a renewed certificate");
    assert_ne!(renewed, first, "is shown at once");
    // Half replaced, the old pair goes on.
    fs::write(dir.path().join("server.crt"), "-----BEGIN").unwrap();
    assert_eq!(shake(&configs).await.unwrap(), renewed);
    issue(&two, dir.path(), "server", "s");
    assert!(shake(&configs).await.is_none(), "the client's certificate is still of the first authority");
    issue(&two, dir.path(), "client", "c");
    assert!(shake(&configs).await.is_some(), "all is of the second authority");
}

#[tokio::test]
async fn names_are_asked_for() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::create("ca").unwrap();
    issue(&authority, dir.path(), "server", "s");
    issue(&authority, dir.path(), "client", "member");
    let named = |names: &[&str], hosts: &[&str]| TlsPolicy {
        allowed_common_names: names.iter().map(|name| (*name).to_owned()).collect(),
        allowed_host_names: hosts.iter().map(|name| (*name).to_owned()).collect(),
        ..TlsPolicy::default()
    };
    for (names, hosts, expected) in [
        (&["other", "member"][..], &[][..], true),
        (&["other"], &[], false),
        (&[], &["member.example"], true),
        (&[], &["other.example"], false),
    ] {
        let configs = both(dir.path(), &named(names, hosts));
        assert_eq!(shake(&configs).await.is_some(), expected, "{names:?} {hosts:?}");
    }
}

#[tokio::test]
async fn a_server_is_asked_for_its_name_too() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::create("ca").unwrap();
    issue(&authority, dir.path(), "server", "member");
    issue(&authority, dir.path(), "client", "c");
    let (server, _) = both(dir.path(), &TlsPolicy::default());
    let file = |name: &str| dir.path().join(name);
    let tls =
        ClientTls { ca: file("ca.crt"), cert: Some(file("client.crt")), key: Some(file("client.key")), alpn: vec![] };
    for (name, expected) in [("member", true), ("other", false)] {
        let policy = TlsPolicy { allowed_common_names: vec![name.to_owned()], ..TlsPolicy::default() };
        let client = client_config_with(&tls, &policy).unwrap();
        assert_eq!(shake(&(server.clone(), client)).await.is_some(), expected, "{name}");
    }
}

/// An authority that numbers what it issues, and can take it back.
struct Registrar {
    certificate_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Registrar {
    fn new(name: &str, above: Option<(&Registrar, u64)>) -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name.push(DnType::CommonName, name);
        let certificate = match above {
            None => params.self_signed(&key).unwrap(),
            Some((above, serial)) => {
                params.serial_number = Some(SerialNumber::from(serial));
                params.signed_by(&key, &above.issuer).unwrap()
            }
        };
        Self { certificate_pem: certificate.pem(), issuer: Issuer::new(params, key) }
    }

    /// Writes a certificate and its key; `chain` is shown behind it.
    fn issue(&self, dir: &Path, stem: &str, serial: u64, chain: &str) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        params.serial_number = Some(SerialNumber::from(serial));
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(dir.join(format!("{stem}.crt")), format!("{}{chain}", certificate.pem())).unwrap();
        fs::write(dir.join(format!("{stem}.key")), key.serialize_pem()).unwrap();
    }

    fn revoke(&self, list: &Path, number: u64, serials: &[u64]) {
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2026, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2026, 1, 1),
            next_update: date_time_ymd(2036, 1, 1),
            crl_number: SerialNumber::from(number),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        fs::write(list, params.signed_by(&self.issuer).unwrap().pem().unwrap()).unwrap();
    }
}

#[tokio::test]
async fn a_revoked_certificate_is_refused_once_the_list_names_it_or_an_authority_shown_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let root = Registrar::new("root", None);
    let middle = Registrar::new("middle", Some((&root, 5)));
    fs::write(dir.path().join("ca.crt"), &root.certificate_pem).unwrap();
    root.issue(dir.path(), "server", 7, "");
    middle.issue(dir.path(), "client", 8, &middle.certificate_pem);
    let crl = dir.path().join("crl.pem");
    let policy = TlsPolicy { crl: Some(crl.clone()), ..TlsPolicy::default() };

    root.revoke(&crl, 1, &[99]);
    let configs = both(dir.path(), &policy);
    assert!(shake(&configs).await.is_some(), "somebody else is revoked");

    middle.revoke(&crl, 2, &[99, 8]);
    assert!(shake(&configs).await.is_none(), "the list has the client now");
    root.revoke(&crl, 3, &[99, 5, 6]);
    assert!(shake(&configs).await.is_none(), "the list has the client's authority");

    root.revoke(&crl, 4, &[99]);
    assert!(shake(&configs).await.is_some());

    fs::write(&crl, "no list").unwrap();
    assert!(shake(&configs).await.is_some(), "the last list goes on");

    let server = ServerTls {
        cert: dir.path().join("server.crt"),
        key: dir.path().join("server.key"),
        client_ca: Some(dir.path().join("ca.crt")),
        require_client_cert: true,
        alpn: vec![],
    };
    let error = server_config_with(&server, &policy).map(drop).unwrap_err().to_string();
    assert!(error.contains("crl.pem"), "{error}");
}
