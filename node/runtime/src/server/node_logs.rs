//! `/logs/`: the files of the machine's log directory, and with a query the logs of its services.

use std::{
    io,
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use futures::TryStreamExt;
use http::{Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use tokio::{
    fs::File,
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    process::Command,
    sync::Semaphore,
};
use tokio_util::io::ReaderStream;
use xebec_api::field;

use super::{
    Body,
    log_query::{Filter, Query},
    plain, query_pairs,
};
use crate::process;

/// Most queries of services at a time; each runs `journalctl`.
const QUERIES_MAX: usize = 8;
/// Time after which a query's response ends, as upstream.
const QUERY_TIME_MAX: Duration = Duration::from_secs(30);
/// Size at which it ends.
const QUERY_BYTES_MAX: u64 = 256 << 20;
/// What of it is buffered for a slow client.
const BUFFER_BYTES: usize = 64 << 10;

/// What `/logs/` serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogAccess {
    Off,
    Files,
    FilesAndQueries,
}

#[derive(Clone)]
pub(super) struct NodeLogs {
    access: LogAccess,
    dir: PathBuf,
    journalctl: PathBuf,
    query_bytes_max: u64,
    queries: Arc<Semaphore>,
}

impl NodeLogs {
    pub(super) fn new(access: LogAccess) -> Self {
        Self {
            access,
            dir: "/var/log".into(),
            journalctl: "journalctl".into(),
            query_bytes_max: QUERY_BYTES_MAX,
            queries: Arc::new(Semaphore::new(QUERIES_MAX)),
        }
    }

    /// A file's content, a directory's entries or the result of a query, as plain text.
    pub(super) async fn serve(&self, parts: &[&str], query: &str) -> Response<Body> {
        let parsed = match self.access {
            LogAccess::Off => return plain(StatusCode::METHOD_NOT_ALLOWED, "logs endpoint is disabled."),
            LogAccess::Files if query.is_empty() => Ok(None),
            LogAccess::Files => Err((StatusCode::BAD_REQUEST, "queries need --enable-system-log-query".to_owned())),
            LogAccess::FilesAndQueries => Query::parse(&query_pairs(query), !parts.is_empty()),
        };

        let mut response = match parsed {
            Ok(None) => {
                let found = read(&self.dir, &parts.join("/")).await;
                found.unwrap_or_else(|_| plain(StatusCode::NOT_FOUND, "404 page not found"))
            }
            Ok(Some(Query::File(path))) => {
                let found = read(&self.dir, path.trim_start_matches('/')).await;
                found.unwrap_or_else(|_| {
                    let error = field::Error::invalid(&field::Path::new("query"), vec![path], "no such log file");
                    plain(StatusCode::NOT_ACCEPTABLE, error.to_string())
                })
            }
            Ok(Some(Query::Services(services, filter))) => self.query(services, filter),
            Err((status, message)) => plain(status, message),
        };
        response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, header::HeaderValue::from_static("nosniff"));
        response
    }

    /// The status is sent first, so an error is the body's last line. A client that leaves ends the query at its next write.
    fn query(&self, services: Vec<String>, filter: Filter) -> Response<Body> {
        let Ok(permit) = self.queries.clone().try_acquire_owned() else {
            return plain(StatusCode::TOO_MANY_REQUESTS, format!("{QUERIES_MAX} log queries are running; try again"));
        };
        let (pipe, body) = tokio::io::duplex(BUFFER_BYTES);
        let mut output = Output { pipe, bytes_left: self.query_bytes_max };

        let logs = self.clone();
        tokio::spawn(async move {
            let written = tokio::time::timeout(QUERY_TIME_MAX, logs.write(&services, &filter, &mut output)).await;
            drop(permit);

            let late = || io::Error::other(format!("the query took more than {QUERY_TIME_MAX:?}; narrow it"));
            if let Err(error) = written.unwrap_or_else(|_| Err(late())) {
                // The error may be that the client has left.
                output.note(&format!("error: {error}")).await.ok();
            }
        });
        streamed(body)
    }

    /// The journal's entries for the services that it knows, and then the files of the others.
    async fn write(&self, services: &[String], filter: &Filter, output: &mut Output) -> io::Result<()> {
        let units = self.units().await;
        let is_unit = |service: &str| units.lines().any(|unit| unit.strip_suffix(".service") == Some(service));
        let (in_journal, in_files): (Vec<&str>, Vec<&str>) =
            services.iter().map(String::as_str).partition(|service| is_unit(service));

        if !in_journal.is_empty() {
            let mut command = Command::new(&self.journalctl);
            command.args(filter.journalctl_arguments(&in_journal)).kill_on_drop(true);
            let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
            if let (Some(entries), Some(errors)) = (child.stdout.take(), child.stderr.take()) {
                output.copy(entries.chain(errors)).await?;
            }
        }

        if !in_files.is_empty() && !filter.is_empty() {
            let names = in_files.join(" ");
            let reason = format!("options present and query resolved to log files for [{names}]");
            return output.note(&format!("{reason}\ntry without specifying options")).await;
        }
        for service in in_files {
            match self.file_of(service).await {
                Some(file) => output.copy(file).await?,
                None => output.note(&format!("log not found for {service}")).await?,
            }
        }
        Ok(())
    }

    /// The units that have entries in the journal, one on each line; none on a machine without `journalctl`.
    async fn units(&self) -> String {
        let mut command = Command::new(&self.journalctl);
        let listed = process::output(command.arg("--field=_SYSTEMD_UNIT"), &[], process::TIMEOUT).await;
        String::from_utf8_lossy(&listed.unwrap_or_default()).into_owned()
    }

    async fn file_of(&self, service: &str) -> Option<File> {
        for name in [service.to_owned(), format!("{service}.log"), format!("{service}/{service}.log")] {
            if let Ok(file) = open(&self.dir, &name).await {
                return Some(file);
            }
        }
        None
    }
}

/// The body of a query's response.
struct Output {
    pipe: DuplexStream,
    bytes_left: u64,
}

impl Output {
    async fn copy(&mut self, source: impl AsyncRead + Unpin) -> io::Result<()> {
        let mut limited = source.take(self.bytes_left);
        let copied = tokio::io::copy(&mut limited, &mut self.pipe).await?;

        self.bytes_left -= copied;
        if self.bytes_left == 0 { Err(io::Error::other("the result is too long; narrow the query")) } else { Ok(()) }
    }

    async fn note(&mut self, text: &str) -> io::Result<()> {
        self.pipe.write_all(format!("\n{text}\n").as_bytes()).await
    }
}

fn streamed(source: impl AsyncRead + Send + Sync + 'static) -> Response<Body> {
    let mut response = plain(StatusCode::OK, "");
    *response.body_mut() = StreamBody::new(ReaderStream::new(source).map_ok(Frame::data)).boxed();
    response
}

async fn read(root: &Path, name: &str) -> io::Result<Response<Body>> {
    let path = below(root, &root.join(name))?;
    if !path.is_dir() {
        return open(root, name).await.map(streamed);
    }

    let name = |entry: std::fs::DirEntry| {
        entry.file_name().display().to_string() + if entry.path().is_dir() { "/" } else { "" }
    };
    let mut names: Vec<String> = std::fs::read_dir(path)?.flatten().map(name).collect();
    names.sort();
    Ok(plain(StatusCode::OK, names.join("\n")))
}

/// Opens a regular file below `root`.
async fn open(root: &Path, name: &str) -> io::Result<File> {
    let path = below(root, &root.join(name))?;
    if !path.is_file() {
        return Err(io::ErrorKind::NotFound.into());
    }

    let file = File::open(path).await?;
    // A link may have replaced a part of the path since the check.
    below(root, format!("/proc/self/fd/{}", file.as_raw_fd()).as_ref())?;
    Ok(file)
}

/// `path` without links, if that is below `root`. A pod with a hostPath there could otherwise link to any file of the machine.
fn below(root: &Path, path: &Path) -> io::Result<PathBuf> {
    let path = path.canonicalize()?;
    if path.starts_with(root.canonicalize()?) { Ok(path) } else { Err(io::ErrorKind::NotFound.into()) }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Knows the unit `known.service`, whose log is the arguments.
    const JOURNALCTL: &str = r#"case "$1" in --field=*) echo known.service ;; *) echo "$@"; echo hint >&2 ;; esac"#;

    /// A log directory in `dir`, with a link to a file beside it.
    fn logs(dir: &Path, access: LogAccess) -> NodeLogs {
        let root = dir.join("log");
        fs::create_dir_all(root.join("pods")).unwrap();
        fs::write(root.join("syslog"), "line").unwrap();
        fs::write(root.join("pods/pods.log"), "nested").unwrap();
        fs::write(dir.join("key"), "secret").unwrap();
        std::os::unix::fs::symlink("../key", root.join("link")).unwrap();

        NodeLogs { dir: root, journalctl: process::script(dir, "journalctl", JOURNALCTL), ..NodeLogs::new(access) }
    }

    async fn get(logs: &NodeLogs, path: &str, query: &str) -> (u16, String) {
        let parts: Vec<&str> = path.split_terminator('/').collect();
        let response = logs.serve(&parts, query).await;

        let status = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8_lossy(&body).into_owned())
    }

    #[tokio::test]
    async fn only_files_below_the_directory_are_served() {
        let dir = tempfile::tempdir().unwrap();
        let logs = logs(dir.path(), LogAccess::FilesAndQueries);
        let outside = dir.path().join("key").display().to_string();

        assert_eq!(get(&logs, "", "").await.1, "link\npods/\nsyslog\n");
        assert_eq!(get(&logs, "syslog", "").await.1, "line");
        assert_eq!(get(&logs, "", "query=/syslog").await.1, "line");
        for path in ["link", "../key", outside.as_str()] {
            assert_eq!(get(&logs, path, "").await.0, 404, "{path}");
            assert_eq!(get(&logs, "", &format!("query=/{path}")).await.0, 406, "{path}");
        }
        assert_eq!(get(&logs, "", "query=link").await.1, "\nlog not found for link\n");
    }

    #[tokio::test]
    async fn a_service_is_looked_up_in_the_journal_and_then_among_the_files() {
        let dir = tempfile::tempdir().unwrap();
        let logs = logs(dir.path(), LogAccess::FilesAndQueries);

        let both = "--utc --no-pager --output=short-precise --unit=known\nhint\nnested";
        assert_eq!(get(&logs, "", "query=pods&query=known").await, (200, both.to_owned()));
        assert!(get(&logs, "", "query=pods&tailLines=1").await.1.contains("try without specifying options"));
    }

    #[tokio::test]
    async fn queries_are_limited_in_size_and_in_number() {
        let dir = tempfile::tempdir().unwrap();
        let logs = NodeLogs { query_bytes_max: 5, ..logs(dir.path(), LogAccess::FilesAndQueries) };
        assert_eq!(get(&logs, "", "query=known").await.1, "--utc\nerror: the result is too long; narrow the query\n");

        let _running = logs.queries.acquire_many(u32::try_from(QUERIES_MAX).unwrap()).await.unwrap();
        assert_eq!(get(&logs, "", "query=known").await.0, 429);
    }

    #[tokio::test]
    async fn what_is_not_enabled_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let files = logs(dir.path(), LogAccess::Files);
        let off = NodeLogs { access: LogAccess::Off, ..files.clone() };

        assert_eq!(get(&files, "syslog", "").await.0, 200);
        assert_eq!(get(&files, "", "query=known").await.0, 400);
        assert_eq!(get(&off, "syslog", "").await.0, 405);
    }
}
