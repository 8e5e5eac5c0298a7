//! Peer connections: allowed sources, which URLs are tried, and which certificates are trusted.

use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
    process::Child,
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tonic::transport::Endpoint;
use xebec_pki::{Authority, CertificateRequest, ClientTls, Usage, client_config};
use xebec_proto::etcdserverpb::kv_client::KvClient;

use crate::processes::{free_ports, put, spawn_in, wait_for};

/// Certificates in a directory, and the members that use them.
struct Site {
    dir: tempfile::TempDir,
    authority: Authority,
    running: Vec<Child>,
}

impl Site {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create("peers").unwrap();
        fs::write(dir.path().join("ca.crt"), authority.certificate_pem()).unwrap();
        let site = Self { dir, authority, running: Vec::new() };
        site.issue("peer", &["127.0.0.1"], &[]);
        site
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn issue(&self, stem: &str, addresses: &[&str], hosts: &[&str]) {
        let request = CertificateRequest {
            common_name: stem.to_owned(),
            organization: None,
            dns_names: hosts.iter().map(|host| (*host).to_owned()).collect(),
            addresses: addresses.iter().map(|address| address.parse::<IpAddr>().unwrap()).collect(),
            usages: vec![Usage::Server, Usage::Client],
            validity: Duration::from_secs(3_600),
        };
        self.authority.issue(&request).unwrap().write(self.dir.path(), stem).unwrap();
    }

    fn flag(&self, name: &str, file: &str) -> String {
        format!("--{name}={}", self.file(file).display())
    }

    /// Starts a member that listens for peers on the last of its peer URLs; says its client port.
    fn start(&mut self, number: usize, cluster: &[Vec<String>], flags: &[&str], variables: &[(&str, &Path)]) -> u16 {
        let client = free_ports(1)[0];
        let initial = cluster.iter().enumerate();
        let initial = initial.flat_map(|(number, urls)| urls.iter().map(move |url| format!("m{number}={url}")));
        let mut all = vec![
            format!("--name=m{number}"),
            self.flag("data-dir", &format!("data-{client}")),
            format!("--listen-client-urls=http://127.0.0.1:{client}"),
            format!("--advertise-client-urls=http://127.0.0.1:{client}"),
            format!("--listen-peer-urls={}", cluster[number].last().unwrap()),
            format!("--initial-advertise-peer-urls={}", cluster[number].join(",")),
            format!("--initial-cluster={}", initial.collect::<Vec<_>>().join(",")),
            self.flag("peer-cert-file", "peer.crt"),
            self.flag("peer-key-file", "peer.key"),
        ];
        all.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self.running.push(spawn_in(&all, variables, &self.file("log")));
        client
    }

    /// Whether a peer port speaks HTTP/2 with a client that presents this certificate.
    async fn lets_in(&self, port: u16, stem: &str) -> Option<()> {
        let tls = ClientTls {
            ca: self.file("ca.crt"),
            cert: Some(self.file(&format!("{stem}.crt"))),
            key: Some(self.file(&format!("{stem}.key"))),
            alpn: vec![b"h2".to_vec()],
        };
        let dialer = tokio_rustls::TlsConnector::from(client_config(&tls).unwrap());
        let stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
        let mut stream = dialer.connect("127.0.0.1".try_into().unwrap(), stream).await.ok()?;
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.ok()?;
        stream.read_u8().await.ok().map(drop)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for member in &mut self.running {
            member.kill().unwrap();
            member.wait().unwrap();
        }
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.file("log")).unwrap_or_default());
        }
    }
}

/// Waits until a write is committed, for which each of two members needs the other.
async fn write(client: u16) {
    let channel = Endpoint::from_shared(format!("http://127.0.0.1:{client}")).unwrap().connect_lazy();
    let kv = &KvClient::new(channel);
    wait_for("a write", || async { kv.clone().put(put(b"key", b"value")).await.ok() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_address_must_match_its_certificate() {
    let mut site = Site::new();
    site.issue("elsewhere", &["10.1.2.3"], &[]);
    site.issue("nowhere", &[], &[]);
    site.issue("by-name", &["10.1.2.3"], &["localhost"]);
    let trusted = site.flag("peer-trusted-ca-file", "ca.crt");
    let ports = free_ports(2);
    for (port, skips) in ports.iter().zip([false, true]) {
        let cluster = [vec![format!("https://127.0.0.1:{port}")]];
        let skip = format!("--peer-skip-client-san-verification={skips}");
        site.start(0, &cluster, &[&trusted, &skip], &[]);
        wait_for("the peer port", || site.lets_in(*port, "peer")).await;
        assert!(site.lets_in(*port, "nowhere").await.is_some());
        assert!(site.lets_in(*port, "by-name").await.is_some());
        assert_eq!(site.lets_in(*port, "elsewhere").await.is_some(), skips);
    }
    let log = fs::read_to_string(site.file("log")).unwrap();
    assert!(log.contains("does not match the certificate's IP SANs"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_is_reached_at_any_of_its_urls() {
    let mut site = Site::new();
    // Members keep their URLs in order, and begin with the first: nobody listens there.
    let mut ports = free_ports(4);
    ports.sort_by_key(u16::to_string);
    let url = |port: u16| format!("https://127.0.0.1:{port}");
    let cluster = [vec![url(ports[0]), url(ports[2])], vec![url(ports[1]), url(ports[3])]];
    let trusted = site.flag("peer-trusted-ca-file", "ca.crt");
    let clients = [0, 1].map(|number| site.start(number, &cluster, &[&trusted], &[]));
    write(clients[0]).await;
    write(clients[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn system_roots_are_trusted_without_a_ca_file() {
    let mut site = Site::new();
    let cluster = free_ports(2).into_iter().map(|port| vec![format!("https://127.0.0.1:{port}")]).collect::<Vec<_>>();
    let authorities = site.file("ca.crt");
    let clients = [0, 1].map(|number| site.start(number, &cluster, &[], &[("SSL_CERT_FILE", &authorities)]));
    write(clients[0]).await;
}
