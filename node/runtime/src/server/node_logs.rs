//! `/logs/`: the files of the machine's log directory.

use std::{io, path::Path};

use futures::TryStreamExt;
use http::{Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use tokio_util::io::ReaderStream;

use super::{Body, plain};

/// A file's content or a directory's entries, as plain text.
pub(super) async fn serve(root: &Path, parts: &[&str], query: Option<&str>) -> Response<Body> {
    if query.is_some_and(|query| !query.is_empty()) {
        return plain(StatusCode::BAD_REQUEST, "queries of the journal are not supported; use journalctl on the node");
    }
    read(root, parts).await.unwrap_or_else(|_| plain(StatusCode::NOT_FOUND, "404 page not found"))
}

async fn read(root: &Path, parts: &[&str]) -> io::Result<Response<Body>> {
    // A pod with a hostPath below the directory could otherwise link to any file of the machine.
    let path = root.join(parts.join("/")).canonicalize()?;
    if !path.starts_with(root.canonicalize()?) {
        return Err(io::ErrorKind::NotFound.into());
    }

    let mut response = plain(StatusCode::OK, "");
    if path.is_file() {
        let chunks = ReaderStream::new(tokio::fs::File::open(path).await?).map_ok(Frame::data);
        *response.body_mut() = StreamBody::new(chunks).boxed();
    } else {
        let name = |entry: std::fs::DirEntry| {
            entry.file_name().display().to_string() + if entry.path().is_dir() { "/" } else { "" }
        };
        let mut names: Vec<String> = std::fs::read_dir(path)?.flatten().map(name).collect();
        names.sort();
        response = plain(StatusCode::OK, names.join("\n"));
    }

    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, header::HeaderValue::from_static("nosniff"));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_files_below_the_directory_are_served() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("log");
        std::fs::create_dir_all(root.join("pods")).unwrap();
        std::fs::write(root.join("syslog"), "line").unwrap();
        std::fs::write(dir.path().join("key"), "secret").unwrap();
        std::os::unix::fs::symlink("../key", root.join("link")).unwrap();
        let missing = "404 page not found\n";
        let outside = dir.path().join("key").display().to_string();
        for (path, expected) in [
            ("", "link\npods/\nsyslog\n"),
            ("syslog", "line"),
            ("link", missing),
            ("../key", missing),
            (&outside, missing),
        ] {
            let body = serve(&root, &path.split('/').collect::<Vec<_>>(), None).await.into_body();
            assert_eq!(body.collect().await.unwrap().to_bytes(), expected, "{path}");
        }
    }
}
