//! An S3 service for tests, with one bucket, for single requests and for uploads of one part.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};
use tokio_util::task::AbortOnDropHandle;

use crate::machine::config::S3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    Open,
    WriteOnly,
    /// With Object Lock: a part needs a checksum, and nothing can be deleted.
    Locked,
    Closed,
}

#[derive(Default)]
struct Contents {
    objects: BTreeMap<String, Vec<u8>>,
    part: Vec<u8>,
}

pub struct FakeS3 {
    pub settings: S3,
    contents: Arc<Mutex<Contents>>,
    _server: AbortOnDropHandle<()>,
}

impl FakeS3 {
    pub async fn start(policy: Policy) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let settings = S3 {
            url: "s3://bucket".into(),
            endpoint: Some(format!("http://{}", listener.local_addr().unwrap())),
            region: Some("local".into()),
            access_key_id: Some("id".into()),
            secret_access_key: Some("secret".into()),
        };

        let contents = Arc::<Mutex<Contents>>::default();
        let shared = contents.clone();
        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                serve(stream, policy, &shared).await;
            }
        });
        Self { settings, contents, _server: AbortOnDropHandle::new(server) }
    }

    pub fn keys(&self) -> Vec<String> {
        self.contents.lock().unwrap().objects.keys().cloned().collect()
    }

    pub fn put(&self, key: &str) {
        self.contents.lock().unwrap().objects.insert(key.to_owned(), Vec::new());
    }
}

async fn serve(stream: TcpStream, policy: Policy, contents: &Mutex<Contents>) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body).await.unwrap();

    let (status, body) = contents.lock().unwrap().respond(policy, &head, body);
    let headers = "etag: 1\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\nconnection: close";
    let head = format!("HTTP/1.1 {status} -\r\n{headers}\r\ncontent-length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), &body].concat()).await.unwrap();
}

impl Contents {
    fn respond(&mut self, policy: Policy, head: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let mut words = head.split(' ');
        let method = words.next().unwrap();
        let target = words.next().unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let key = path.trim_start_matches("/bucket/").to_owned();

        let xml = |text: &str| (200, text.as_bytes().to_vec());
        match (policy, method) {
            (Policy::Closed, _) | (Policy::WriteOnly, "GET" | "DELETE") | (Policy::Locked, "DELETE") => {
                (403, Vec::new())
            }
            (Policy::Locked, "PUT") if !head.contains("x-amz-checksum-sha256: ") => (400, Vec::new()),
            (_, "POST") if query.starts_with("uploads") => xml("<Result><UploadId>1</UploadId></Result>"),
            (_, "PUT") if query.contains("partNumber") => {
                self.part = body;
                xml("")
            }
            (_, "PUT") => {
                self.objects.insert(key, body);
                xml("")
            }
            (_, "POST") => {
                self.objects.insert(key, std::mem::take(&mut self.part));
                xml("<Result><ETag>1</ETag></Result>")
            }
            (_, "GET") if query.contains("list-type") => {
                let details = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
                let entries: Vec<_> =
                    self.objects.keys().map(|key| format!("<Contents><Key>{key}</Key>{details}</Contents>")).collect();
                xml(&format!("<Result>{}</Result>", entries.concat()))
            }
            (_, "GET") => self.objects.get(&key).map_or((404, Vec::new()), |object| (200, object.clone())),
            _ => {
                self.objects.remove(&key);
                xml("")
            }
        }
    }
}
