//! A read-only image registry over a directory of images: the pull half of the OCI distribution specification.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Read, Write as _},
    net::{Ipv4Addr, TcpListener, TcpStream},
    path::PathBuf,
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result};

use super::oci::{self, MANIFEST_TYPE};

/// The port on the loopback address of the network namespace that the registry is started in.
pub const PORT: u16 = 5000;
/// The line on standard output that says that the registry listens.
const READY: &str = "listening";
/// Requests served at once.
const WORKERS: usize = 8;
const REQUEST_HEAD_BYTES_MAX: u64 = 16 * 1024;
/// Time after which a silent client loses its worker.
const IO_TIMEOUT: Duration = Duration::from_secs(120);

/// Flags of the hidden command that runs a registry.
#[derive(clap::Args)]
pub struct Flags {
    /// The directory of images
    images: PathBuf,
    /// The address to listen on
    #[arg(long, default_value_t = Ipv4Addr::LOCALHOST)]
    address: Ipv4Addr,
    /// `user:password` in base64, required for the repository `private`
    #[arg(long)]
    auth: Option<String>,
}

/// Serves the images until the process is killed.
pub fn serve(flags: &Flags) -> Result<()> {
    let listener =
        TcpListener::bind((flags.address, PORT)).with_context(|| format!("failed to listen on port {PORT}"))?;
    println!("{READY}");

    let work = || {
        for stream in listener.incoming() {
            if let Err(error) = stream.map_err(Into::into).and_then(|stream| respond(&stream, flags)) {
                eprintln!("failed to serve a request: {error:#}");
            }
        }
    };

    thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(work);
        }
    });
    Ok(())
}

/// Reads a registry's standard output until it listens; false if it exited first.
pub fn wait_until_ready(output: impl Read) -> Result<bool> {
    Ok(BufReader::new(output).lines().next().transpose()?.as_deref() == Some(READY))
}

/// Serves one request, and closes the connection.
fn respond(mut stream: &TcpStream, Flags { images, auth, .. }: &Flags) -> Result<()> {
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    let mut reader = BufReader::new(stream.take(REQUEST_HEAD_BYTES_MAX));

    // containerd tries HTTPS first. Only an immediate HTTP response makes it fall back without a timeout.
    if !reader.fill_buf()?.first().is_some_and(u8::is_ascii_uppercase) {
        return empty_response(stream, "400 Bad Request");
    }

    let head: Vec<String> =
        reader.lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty)).collect::<io::Result<_>>()?;
    let mut words = head.first().map_or("", String::as_str).split(' ');
    let method = words.next().unwrap_or_default();
    let target = words.next().unwrap_or_default();

    if !["GET", "HEAD"].contains(&method) {
        return empty_response(stream, "405 Method Not Allowed");
    }
    if target == "/v2/" {
        return empty_response(stream, "200 OK");
    }

    if let Some(auth) = auth
        && target.starts_with("/v2/private/")
        && !head.contains(&format!("Authorization: Basic {auth}"))
    {
        return empty_response(stream, "401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"registry\"");
    }

    let Some(name) = file_name(target).filter(|name| images.join(name).is_file()) else {
        eprintln!("not found: {target}");
        return empty_response(stream, "404 Not Found");
    };
    let path = images.join(&name);
    let digest = if name.starts_with("sha256:") { name } else { oci::digest(&path)? };
    let media_type = if target.contains("/manifests/") { MANIFEST_TYPE } else { "application/octet-stream" };

    let mut file = File::open(path)?;
    let headers = format!("Content-Type: {media_type}\r\nContent-Length: {}\r\n", file.metadata()?.len());
    write!(stream, "HTTP/1.1 200 OK\r\n{headers}Docker-Content-Digest: {digest}\r\nConnection: close\r\n\r\n")?;
    if method == "GET" {
        io::copy(&mut file, &mut stream)?;
    }
    Ok(())
}

fn empty_response(mut stream: &TcpStream, status: &str) -> Result<()> {
    Ok(stream.write_all(format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").as_bytes())?)
}

/// The file of `/v2/NAME/manifests/REFERENCE` or `/v2/NAME/blobs/DIGEST`. It is one path segment that contains a colon.
fn file_name(target: &str) -> Option<String> {
    let segments: Vec<_> = target.split('?').next()?.split('/').collect();
    let ["", "v2", .., name, "manifests" | "blobs", reference] = segments[..] else { return None };
    Some(if reference.starts_with("sha256:") { reference.to_owned() } else { format!("{name}:{reference}") })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{oci::Store, *};

    /// Sends one request to a registry over `images`; returns the response's head and body.
    fn exchange(images: &std::path::Path, request: &[u8]) -> (String, Vec<u8>) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.write_all(request).unwrap();
        respond(
            &listener.accept().unwrap().0,
            &Flags { images: images.to_owned(), address: Ipv4Addr::LOCALHOST, auth: None },
        )
        .unwrap();
        let mut response = Vec::new();
        client.read_to_end(&mut response).unwrap();
        let body = response.split_off(response.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap() + 4);
        (String::from_utf8(response).unwrap(), body)
    }

    #[test]
    fn an_image_is_pulled_by_tag_and_then_by_digest() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::create(dir.path()).unwrap();
        let layer = store.layer(|tree| tree.file("/etc/greeting", "hello")).unwrap();
        store.image("app:1", &[&layer], json!({"Cmd": ["sh"]})).unwrap();
        let request = |line: &str| exchange(dir.path(), format!("{line} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes());

        let (head, body) = request("HEAD /v2/app/manifests/1?ns=localhost");
        assert!(head.contains(MANIFEST_TYPE) && body.is_empty(), "{head}");
        let digest = head.lines().find_map(|line| line.strip_prefix("Docker-Content-Digest: ")).unwrap();
        let manifest: Value = serde_json::from_slice(&request(&format!("GET /v2/app/manifests/{digest}")).1).unwrap();
        for descriptor in [&manifest["config"], &manifest["layers"][0]] {
            let (_, blob) = request(&format!("GET /v2/app/blobs/{}", descriptor["digest"].as_str().unwrap()));
            std::fs::write(dir.path().join("pulled"), &blob).unwrap();
            assert_eq!(descriptor["size"], blob.len());
            assert_eq!(descriptor["digest"], oci::digest(&dir.path().join("pulled")).unwrap());
        }
        assert!(request("GET /v2/app/manifests/2").0.starts_with("HTTP/1.1 404"));
        assert!(request("GET /v2/app/blobs/../pulled").0.starts_with("HTTP/1.1 404"));
        assert!(request("PUT /v2/app/manifests/1").0.starts_with("HTTP/1.1 405"));
        assert!(exchange(dir.path(), b"\x16\x03\x01").0.starts_with("HTTP/1.1 400"), "a TLS handshake");
    }
}
