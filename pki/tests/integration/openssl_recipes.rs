//! Certificates that people make with `openssl`, and that Go accepts.

use std::{path::Path, time::Duration};

use rustls::{
    client::danger::ServerCertVerifier as _,
    pki_types::{CertificateDer, UnixTime, pem::PemObject as _},
};
use xebec_machine::{shell, skip};
use xebec_pki::{ClientCa, ClientTls, ServerTls, ServerVerifier, TlsPolicy};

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

/// `issue NAME ISSUER EXTENSIONS [DAYS]`; a root is its own issuer. No file is named like the key of a master's CA.
const ISSUE: &str = r#"issue() {
    openssl req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=$1 -keyout $1.secret -out request
    printf "$3\n" >extensions; signer="-CA $2 -CAkey $2.secret"; [ $1 != $2 ] || signer="-signkey $1.secret"
    openssl x509 -req -in request $signer -days ${4:-1} -extfile extensions -out $1
}
CA=basicConstraints=CA:true; LEAF=subjectAltName=DNS:hook"#;

/// Whether the client CA `root` accepts `leaf`, with `middle` if there is one.
fn accepts(dir: &Path) -> bool {
    let chain: Vec<_> =
        ["leaf", "middle"].iter().flat_map(|name| CertificateDer::from_pem_file(dir.join(name))).collect();
    ClientCa::load(&dir.join("root")).unwrap().has_issued(&chain)
}

#[test]
fn an_issuer_counts_if_it_does_for_go() {
    if shell::find_program("openssl").is_none() {
        return skip::report("needs openssl");
    }

    for (root, middle, leaf, is_accepted) in [
        ("$CA", None, "", true),
        ("basicConstraints=CA:false", None, "", false),
        ("subjectAltName=DNS:root", None, "", false),
        (r"$CA\nkeyUsage=digitalSignature", None, "", false),
        (r"$CA\nextendedKeyUsage=serverAuth", None, "", false),
        (r"$CA\n1.2.3.4=critical,DER:0500", None, "", false),
        ("$CA,pathlen:0", None, "", true),
        ("$CA,pathlen:0", Some("$CA"), "", false),
        ("$CA,pathlen:1", Some("$CA"), "", true),
        ("$CA", Some(r"$CA\nkeyUsage=digitalSignature"), "", false),
        ("$CA", Some("basicConstraints=CA:false"), "", false),
        ("$CA", None, "certificatePolicies=critical,1.2.3.4", true),
        ("$CA", Some(r"$CA\ncertificatePolicies=critical,1.2.3.4\ninhibitAnyPolicy=critical,0"), "", true),
        ("$CA", Some(r"$CA\npolicyConstraints=critical,requireExplicitPolicy:0"), "", false),
        ("$CA", None, "1.2.3.4=critical,DER:0500", false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (issuer, between) =
            middle.map_or(("root", String::new()), |middle| ("middle", format!("issue middle root \"{middle}\"")));
        run(
            dir.path(),
            &format!("{ISSUE}\nissue root root \"{root}\"\n{between}\nissue leaf {issuer} \"$LEAF\\n{leaf}\""),
        );

        assert_eq!(accepts(dir.path()), is_accepted, "{root}; {middle:?}; {leaf}");
    }
}

#[test]
fn a_ca_that_has_ended_counts_only_on_the_master_that_must_rotate_it() {
    if shell::find_program("openssl").is_none() {
        return skip::report("needs openssl");
    }

    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), &format!("{ISSUE}\nissue root root $CA 0; issue leaf root $LEAF"));
    // The CA has ended in the second in which it was made.
    let has_ended = || Ok((!accepts(dir.path())).then_some(()));
    xebec_machine::process::wait_for(Duration::from_secs(30), "the CA to be rejected", has_ended).unwrap();

    run(dir.path(), "cp root.secret root.key");
    assert!(accepts(dir.path()));
}

#[test]
fn what_the_own_ca_has_issued_for_longer_ends_with_it() {
    if shell::find_program("openssl").is_none() {
        return skip::report("needs openssl");
    }

    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), &format!("{ISSUE}\nissue root root $CA 1; issue leaf root $LEAF 365"));
    let leaf = CertificateDer::from_pem_file(dir.path().join("leaf")).unwrap();
    let verifier = ServerVerifier::load(&dir.path().join("root"), &TlsPolicy::default()).unwrap();

    let verifies = |hours: u64| {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs() + hours * 3600));
        verifier.verify_server_cert(&leaf, &[], &"hook".try_into().unwrap(), &[], time).is_ok()
    };
    assert_eq!([1, 48].map(verifies), [true, false]);
}
