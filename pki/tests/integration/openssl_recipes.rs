//! Certificates that people make with `openssl`, and that Go accepts.

use std::{path::Path, time::Duration};

use rustls::{
    client::danger::ServerCertVerifier as _,
    pki_types::{CertificateDer, UnixTime, pem::PemObject as _},
};
use xebec_machine::{shell, skip};
use xebec_pki::{ClientTls, ServerTls, ServerVerifier, TlsPolicy};

use crate::handshake::shake_hands;

fn run(dir: &Path, script: &str) {
    shell::run("sh", &["-ec", &format!("cd $0; {script}"), &dir.to_string_lossy()]).unwrap();
}

#[test]
fn a_server_verifies_by_its_own_ca_name_and_time() {
    if shell::find_program("openssl").is_none() {
        return skip::report("needs openssl");
    }

    let dir = tempfile::tempdir().unwrap();
    for (curve, hash, extension) in [
        (521, 512, "basicConstraints=CA:false"),
        (521, 256, "basicConstraints=CA:false"),
        (384, 512, "basicConstraints=CA:false"),
        (256, 512, "basicConstraints=CA:false"),
        (256, 256, "basicConstraints=CA:true"),
        (256, 256, "extendedKeyUsage=anyExtendedKeyUsage"),
    ] {
        run(dir.path(), &format!(
            "issue() {{ openssl req -x509 -nodes -days 1 -newkey ec -pkeyopt ec_paramgen_curve:P-{curve} -sha{hash} -keyout $1.key -out $@; }}
             issue ca -subj /CN=ca; issue other -subj /CN=ca
             issue leaf -subj /CN=hook -CA ca -CAkey ca.key -addext subjectAltName=DNS:hook -addext {extension}"
        ));

        let leaf = CertificateDer::from_pem_file(dir.path().join("leaf")).unwrap();
        let verifies = |(bundle, name, hours): (&str, &str, u64)| {
            let time = UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs() + hours * 3600));
            let verifier = ServerVerifier::load(&dir.path().join(bundle), &TlsPolicy::default()).unwrap();
            verifier.verify_server_cert(&leaf, &[], &name.try_into().unwrap(), &[], time).is_ok()
        };
        let right = [("ca", "hook", 1), ("leaf", "hook", 1)];
        let wrong = [("other", "hook", 1), ("ca", "other", 1), ("ca", "hook", 48), ("leaf", "hook", 48)];
        assert!(right.into_iter().all(verifies), "P-{curve}, SHA-{hash}, {extension}");
        assert!(!wrong.into_iter().any(verifies), "P-{curve}, SHA-{hash}, {extension}");
    }
}

#[tokio::test]
async fn a_client_is_accepted_without_extensions_or_as_a_ca_but_only_from_the_right_ca() {
    if shell::find_program("openssl").is_none() {
        return skip::report("needs openssl");
    }

    let dir = tempfile::tempdir().unwrap();
    // OpenSSL 3.2 and later make version 1 only when asked to.
    run(
        dir.path(),
        "new() { openssl req -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout $1.key -out $@; }
         new ca -x509 -subj /CN=ca -addext subjectAltName=IP:127.0.0.1; new other -x509 -subj /CN=ca; new alice -subj /CN=alice
         v1=$(openssl req -help 2>&1 | grep -o -e -x509v1 || true)
         sign() { openssl ${v1:+req -config /dev/null} ${v1:-x509 -req} -in alice -days 1 -CA $1 -CAkey $1.key -out $2; }
         sign ca v1; sign other foreign; openssl x509 -in v1 -noout -text | grep -q 'Version: 1'
         with() { echo $2 >extension; openssl x509 -req -in alice -days 1 -CA ca -CAkey ca.key -extfile extension -out $1; }
         with authority basicConstraints=CA:true; with serving extendedKeyUsage=serverAuth",
    );

    let file = |name: &str| dir.path().join(name);
    for (name, is_accepted) in [("v1", true), ("authority", true), ("foreign", false), ("serving", false)] {
        let alpn = Vec::new();
        let client = ClientTls { ca: file("ca"), cert: Some(file(name)), key: Some(file("alice.key")), alpn };
        let client_ca = Some(file("ca"));
        let server =
            ServerTls { cert: file("ca"), key: file("ca.key"), client_ca, require_client_cert: true, alpn: Vec::new() };

        let user = shake_hands(server, client).await.map(|identity| identity.common_name);
        assert_eq!(user.as_deref().ok(), is_accepted.then_some("alice"), "{name}: {user:?}");
    }
}
