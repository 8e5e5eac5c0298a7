//! `/containerLogs`: CRI log files as `kubectl logs` wants them.

use std::{
    io::{self, SeekFrom},
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use tokio::{
    fs::File,
    io::{AsyncBufReadExt, AsyncReadExt, AsyncSeekExt, BufReader},
    sync::mpsc,
};
use xebec_node_core::{
    actual::{Actual, Container, State},
    pod,
};

use super::{Body, compressed_logs::CompressedRecords, log_socket, plain, query_pairs, websocket};
use crate::kubelet::{Kubelet, LogPaths};

/// Pieces of a log waiting for a slow reader.
const PIECES_MAX: usize = 32;
/// Poll interval of a followed log that has no new lines.
const FOLLOW_POLL: Duration = Duration::from_millis(100);
/// Quiet looks between two questions whether the container still runs.
const QUIET_LOOKS: u32 = 10;

/// Bytes read at a time while searching a log backwards.
const BLOCK_BYTES: u64 = 64 << 10;

/// What is wanted of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Wanted {
    follow: bool,
    previous: bool,
    timestamps: bool,
    since: Option<Timestamp>,
    tail: Option<usize>,
    limit_bytes: Option<u64>,
}

impl Wanted {
    fn parse(query: &str, now: Timestamp) -> Result<Self, String> {
        let mut wanted = Self::default();
        for (name, value) in query_pairs(query) {
            let flag = || matches!(value.as_str(), "true" | "1" | "True");
            let wrong = |_| format!("invalid {name}: {value:?}");
            match name.as_str() {
                "follow" => wanted.follow = flag(),
                "previous" => wanted.previous = flag(),
                "timestamps" => wanted.timestamps = flag(),
                "sinceSeconds" => {
                    let seconds: i64 = value.parse().map_err(|_| wrong(()))?;
                    wanted.since = now.checked_sub(SignedDuration::from_secs(seconds)).ok();
                }
                "sinceTime" => wanted.since = Some(value.parse().map_err(|_| wrong(()))?),
                "tailLines" => wanted.tail = Some(value.parse().map_err(|_| wrong(()))?),
                "limitBytes" => wanted.limit_bytes = Some(value.parse().map_err(|_| wrong(()))?),
                _ => {}
            }
        }
        Ok(wanted)
    }

    /// The line as the reader gets it, if it does: a CRI line is `time stream tag content`. `is_mid_line` tells whether the
    /// record before was partial.
    fn shown(&self, line: &[u8], is_mid_line: &mut bool) -> Option<Vec<u8>> {
        let mut words = line.splitn(4, |byte| *byte == b' ');
        let time = words.next()?;
        let _stream = words.next()?;
        let tag = words.next()?;
        let content = words.next().unwrap_or_default();
        let time = std::str::from_utf8(time).ok()?;
        if let Some(since) = self.since
            && time.parse::<Timestamp>().is_ok_and(|time| time < since)
        {
            return None;
        }

        let mut shown = Vec::with_capacity(line.len());
        if !std::mem::replace(is_mid_line, tag.starts_with(b"P")) && self.timestamps {
            shown.extend_from_slice(format!("{:.9} ", time.parse::<Timestamp>().ok()?).as_bytes());
        }
        shown.extend_from_slice(content.strip_suffix(b"\n").unwrap_or(content));
        // A partial line goes on in the next record.
        if !tag.starts_with(b"P") {
            shown.push(b'\n');
        }
        Some(shown)
    }
}

pub(super) async fn serve(
    kubelet: &Arc<Kubelet>,
    namespace: &str,
    name: &str,
    container: &str,
    request: Request<Incoming>,
) -> Response<Body> {
    let wanted = match Wanted::parse(request.uri().query().unwrap_or_default(), Timestamp::now()) {
        Ok(wanted) => wanted,
        Err(reason) => return plain(StatusCode::BAD_REQUEST, reason),
    };

    let Some(found) = kubelet.pod(namespace, name) else {
        return plain(StatusCode::NOT_FOUND, format!("pod {name:?} not found"));
    };
    if pod::containers(&found).chain(&pod::ephemeral_containers(&found)).all(|spec| spec.name != container) {
        return plain(StatusCode::NOT_FOUND, format!("container {container:?} not found in pod {name:?}"));
    }

    let actual = match kubelet.settings.runtime.observe(pod::uid(&found)).await {
        Ok(actual) => actual,
        Err(error) => return plain(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    };
    let instance = if wanted.previous { previous(&found, &actual, container) } else { actual.newest(container) };
    let Some(instance) = instance else {
        return plain(StatusCode::BAD_REQUEST, absence(&found, container, wanted.previous));
    };

    let paths = LogPaths::of(kubelet, &found, container, instance.restart_count);
    let (sender, receiver) = mpsc::channel::<Result<Frame<Bytes>, io::Error>>(PIECES_MAX);
    let reader = Reader {
        kubelet: kubelet.clone(),
        uid: pod::uid(&found).to_owned(),
        id: instance.id.clone(),
        left: wanted.limit_bytes.unwrap_or(u64::MAX),
        wanted,
        is_mid_line: false,
        sender,
    };

    tokio::spawn(async move {
        let sender = reader.sender.clone();
        if let Err(error) = reader.run(paths).await
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            // The reader may be gone, which is how most followed logs end.
            sender.send(Err(error)).await.ok();
        }
    });

    if let Some(key) = websocket::key(request.headers()) {
        return log_socket::serve(&key, request, receiver);
    }
    let stream = tokio_stream::wrappers::ReceiverStream::new(receiver);
    let mut response = Response::new(BodyExt::boxed(StreamBody::new(stream)));
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("text/plain"));
    response
}

/// Why a container has no log, in the words that clients match.
fn absence(pod: &Pod, container: &str, is_previous: bool) -> String {
    let name = pod::name(pod);
    if pod::container(pod, container).is_none()
        && pod::ephemeral_containers(pod).iter().all(|known| known.name != container)
    {
        return format!("container {container} is not valid for pod {name}");
    }
    if is_previous {
        return format!("previous terminated container {container:?} in pod {name:?} not found");
    }

    let state = pod::container_status(pod, container).and_then(|status| status.state.clone()).unwrap_or_default();
    let problem = match state.waiting.and_then(|waiting| waiting.reason).as_deref() {
        Some("ErrImagePull") => "waiting to start: image can't be pulled".to_owned(),
        Some("ImagePullBackOff") => "waiting to start: trying and failing to pull image".to_owned(),
        Some(reason) => format!("waiting to start: {reason}"),
        None if state.terminated.is_some() => "terminated".to_owned(),
        None => "not available".to_owned(),
    };
    format!("container {container:?} in pod {name:?} is {problem}")
}

/// The run that `lastState` describes. While a container waits for its restart, that is the newest one.
fn previous<'a>(pod: &Pod, actual: &'a Actual, name: &str) -> Option<&'a Container> {
    let lists = pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    let status = lists.flatten().flatten().find(|status| status.name == name);
    let is_waiting = status.and_then(|status| status.state.as_ref()).is_some_and(|state| state.waiting.is_some());
    actual.newest(name).filter(|newest| is_waiting && newest.state == State::Exited).or_else(|| actual.previous(name))
}

struct Reader {
    kubelet: Arc<Kubelet>,
    uid: String,
    id: String,
    wanted: Wanted,
    left: u64,
    is_mid_line: bool,
    sender: mpsc::Sender<Result<Frame<Bytes>, io::Error>>,
}

/// A position in a log that is being written and rotated. It holds its file open, and so follows it through the rename.
struct Cursor {
    file: Option<BufReader<File>>,
    /// The beginning of a record that is still being written.
    partial: Vec<u8>,
    /// Of a tail that is not followed: the log may grow while it is read.
    records_left: Option<usize>,
}

impl Cursor {
    /// Also returns how many records of the wanted tail the files lack.
    async fn open(files: &[PathBuf], wanted: &Wanted) -> io::Result<(Self, usize)> {
        let (first, position, missing) = match wanted.tail {
            Some(lines) => tail_start(files, lines).await?,
            None => (0, 0, 0),
        };
        let records_left = if wanted.follow { None } else { wanted.tail.map(|lines| lines - missing) };
        Ok((Self { file: open(&files[first], position).await?, partial: Vec::new(), records_left }, missing))
    }

    /// The next whole record, if there is one yet. `files` lists the log's files, oldest first.
    async fn next(&mut self, files: impl Fn() -> Vec<PathBuf>) -> io::Result<Option<Vec<u8>>> {
        match &mut self.records_left {
            Some(0) => return Ok(None),
            Some(left) => *left -= 1,
            None => {}
        }

        loop {
            if let Some(record) = self.next_in_file().await? {
                return Ok(Some(record));
            }
            let Some(successor) = self.successor(files()).await? else { return Ok(None) };
            // The runtime may have written once more before it went on to the successor.
            if let Some(record) = self.next_in_file().await? {
                return Ok(Some(record));
            }
            self.file = Some(successor);
            self.partial.clear();
        }
    }

    async fn next_in_file(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = &mut self.file else { return Ok(None) };
        file.read_until(b'\n', &mut self.partial).await?;
        Ok(self.partial.ends_with(b"\n").then(|| std::mem::take(&mut self.partial)))
    }

    /// The next file that the runtime has written to.
    async fn successor(&mut self, files: Vec<PathBuf>) -> io::Result<Option<BufReader<File>>> {
        let found: Vec<_> = files.iter().filter_map(|path| Some((path, std::fs::metadata(path).ok()?))).collect();
        let mut later = &found[..];
        if let Some(file) = &mut self.file {
            let own = file.get_ref().metadata().await?;
            // Truncated in place, as by logrotate.
            if own.len() < file.stream_position().await? {
                file.rewind().await?;
            }
            later = match found.iter().position(|(_, other)| other.ino() == own.ino()) {
                Some(index) => &found[index + 1..],
                // It was renamed while the files were listed.
                None if own.nlink() > 0 => &[],
                None => &found[found.partition_point(|(_, other)| other.mtime() < own.mtime())..],
            };
        }

        match later.iter().find(|(_, metadata)| metadata.len() > 0) {
            Some((path, _)) => open(path, 0).await,
            None => Ok(None),
        }
    }
}

impl Reader {
    async fn run(mut self, paths: LogPaths) -> io::Result<()> {
        let files = paths.uncompressed();
        let (mut cursor, missing) = Cursor::open(&files, &self.wanted).await?;
        self.send_compressed(paths.compressed_except(&files), self.wanted.tail.and(Some(missing))).await?;

        let mut may_grow = self.wanted.follow;
        let mut quiet = 0;
        loop {
            while let Some(record) = cursor.next(|| paths.uncompressed()).await? {
                quiet = 0;
                if let Some(shown) = self.wanted.shown(&record, &mut self.is_mid_line) {
                    self.send(shown).await?;
                }
            }
            if !may_grow {
                return Ok(());
            }

            quiet = (quiet + 1) % QUIET_LOOKS;
            if quiet == 0 {
                let actual = self.kubelet.settings.runtime.observe(&self.uid).await.map_err(io::Error::other)?;
                may_grow = actual.containers.iter().any(|each| each.id == self.id && each.state == State::Running);
            }
            tokio::select! {
                () = self.sender.closed() => return Ok(()),
                () = tokio::time::sleep(FOLLOW_POLL) => {}
            }
        }
    }

    async fn send_compressed(&mut self, mut files: Vec<PathBuf>, last: Option<usize>) -> io::Result<()> {
        // A collector that asks for recent lines must not have all files decompressed each time.
        if let Some(since) = self.wanted.since {
            files.retain(|path| std::fs::metadata(path).is_ok_and(|file| file.mtime() >= since.as_second()));
        }

        let mut records = CompressedRecords::open(files, last).await?;
        while let Some((batch, rest)) = records.next_batch().await? {
            records = rest;
            for record in batch {
                if let Some(shown) = self.wanted.shown(&record, &mut self.is_mid_line) {
                    self.send(shown).await?;
                }
            }
        }
        Ok(())
    }

    async fn send(&mut self, mut piece: Vec<u8>) -> io::Result<()> {
        let room = usize::try_from(self.left).unwrap_or(usize::MAX);
        piece.truncate(room);
        self.left -= piece.len() as u64;
        let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        self.sender.send(Ok(Frame::data(piece.into()))).await.map_err(gone)?;
        if self.left == 0 { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }
}

/// The file and the offset at which the last `lines` records begin, and how many of them the files lack. Only those records are read.
async fn tail_start(files: &[PathBuf], lines: usize) -> io::Result<(usize, u64, usize)> {
    let mut newlines = 0;
    let mut oldest = 0;
    for (index, path) in files.iter().enumerate().rev() {
        let Some(mut file) = open(path, 0).await? else { continue };
        let mut end = file.get_ref().metadata().await?.len();
        while end > 0 {
            let begin = end.saturating_sub(BLOCK_BYTES);
            let mut block = Vec::new();
            file.seek(SeekFrom::Start(begin)).await?;
            (&mut file).take(end - begin).read_to_end(&mut block).await?;

            for (at, _) in block.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
                if newlines == lines {
                    return Ok((index, begin + at as u64 + 1, 0));
                }
                newlines += 1;
            }
            end = begin;
        }
        oldest = index;
    }
    Ok((oldest, 0, lines - newlines))
}

async fn open(path: &PathBuf, position: u64) -> io::Result<Option<BufReader<File>>> {
    let mut file = match File::open(path).await {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    file.seek(SeekFrom::Start(position)).await?;
    Ok(Some(BufReader::new(file)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_lose_their_prefix_and_keep_their_rest() {
        let line = b"2026-11-21T03:00:00.5Z stdout F a b\n";
        let now = "2026-11-21T03:00:10Z".parse().unwrap();
        let shown = |query: &str| {
            Wanted::parse(query, now).unwrap().shown(line, &mut false).map(|l| String::from_utf8(l).unwrap())
        };
        assert_eq!(shown("").as_deref(), Some("a b\n"));
        assert_eq!(shown("timestamps=true").as_deref(), Some("2026-11-21T03:00:00.500000000Z a b\n"));
        assert_eq!(shown("sinceSeconds=5"), None);
        assert_eq!(shown("sinceSeconds=15").as_deref(), Some("a b\n"));
        assert_eq!(Wanted::default().shown(b"t stdout P half\n", &mut false).unwrap(), b"half");
        assert_eq!(Wanted::parse("timestamps=true", now).unwrap().shown(line, &mut true).unwrap(), b"a b\n");
        assert!(Wanted::parse("tailLines=x", now).is_err());
    }

    #[test]
    fn a_container_without_a_log_says_what_it_waits_for() {
        let status = serde_json::json!({"containerStatuses": [{"name": "c", "state": {"waiting": {"reason": "PodInitializing"}}}]});
        let pod =
            serde_json::from_value(serde_json::json!({"spec": {"containers": [{"name": "c"}]}, "status": status}))
                .unwrap();
        assert!(absence(&pod, "c", false).ends_with("is waiting to start: PodInitializing"));
    }

    #[tokio::test]
    async fn a_cursor_loses_nothing_across_two_rotations() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["log.1", "log.2", "log"].map(|name| dir.path().join(name));
        std::fs::write(&files[2], "a").unwrap();
        let mut cursor = Cursor { file: None, partial: Vec::new(), records_left: None };
        assert_eq!(cursor.next(|| files.to_vec()).await.unwrap(), None);

        std::fs::rename(&files[2], &files[0]).unwrap();
        let records = ["ab\n", "c\n", "d\n"];
        for (path, record) in files.iter().zip(records) {
            std::fs::write(path, record).unwrap();
        }
        for record in records {
            assert_eq!(cursor.next(|| files.to_vec()).await.unwrap().unwrap(), record.as_bytes());
        }
    }

    #[tokio::test]
    async fn a_tail_gets_no_later_line_unless_it_is_followed() {
        let dir = tempfile::tempdir().unwrap();
        let files = [dir.path().join("log")];
        for follow in [false, true] {
            std::fs::write(&files[0], "a\nb\n").unwrap();
            let (mut cursor, _) =
                Cursor::open(&files, &Wanted { tail: Some(1), follow, ..Wanted::default() }).await.unwrap();
            std::fs::write(&files[0], "a\nb\nc\n").unwrap();

            assert_eq!(cursor.next(|| files.to_vec()).await.unwrap().unwrap(), b"b\n");
            assert_eq!(cursor.next(|| files.to_vec()).await.unwrap().is_some(), follow);
        }
    }

    #[tokio::test]
    async fn the_tail_is_found_from_the_end_across_rotated_files() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["old", "new"].map(|name| dir.path().join(name));
        std::fs::write(&files[0], "a\nb\n").unwrap();
        std::fs::write(&files[1], "c\nd\nunfinished").unwrap();
        for (lines, start) in [(0, (1, 4, 0)), (1, (1, 2, 0)), (2, (0, 4, 0)), (3, (0, 2, 0)), (9, (0, 0, 5))] {
            assert_eq!(tail_start(&files, lines).await.unwrap(), start, "{lines}");
        }
    }
}
