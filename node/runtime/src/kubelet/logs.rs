//! Containers' logs as files: where they are, and keeping them within bounds.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use flate2::{Compression, write::GzEncoder};
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod};
use xebec_node_core::{actual::State, pod, validate::path_component};

use super::Kubelet;

/// Time between two checks of the logs' sizes.
const ROTATE_PERIOD: Duration = Duration::from_secs(10);
/// Most of a log's end that is read for a termination message.
const TAIL_BYTES_MAX: u64 = 64 << 10;

/// The extensions of a rotated file once it is compressed, and while it is.
const COMPRESSED: &str = "gz";
const UNFINISHED: &str = "tmp";
/// A file name has at most 255 bytes, `.log` included.
const LINK_STEM_BYTES_MAX: usize = 251;

/// The files of one container's log.
#[derive(Debug, Clone)]
pub struct LogPaths {
    dir: PathBuf,
    restart_count: u32,
}

impl LogPaths {
    /// The log of the container that was started after `restart_count` others of its name.
    pub(crate) fn of(kubelet: &Kubelet, pod: &Pod, container: &str, restart_count: u32) -> Self {
        Self::in_pod_dir(&kubelet.pod_logs_dir(pod), container, restart_count)
    }

    pub fn in_pod_dir(dir: &Path, container: &str, restart_count: u32) -> Self {
        Self { dir: dir.join(&*path_component(container)), restart_count }
    }

    /// The file being written.
    pub fn current(&self) -> PathBuf {
        self.dir.join(format!("{}.log", self.restart_count))
    }

    /// The files that are not compressed, oldest first. The current one is last.
    pub fn uncompressed(&self) -> Vec<PathBuf> {
        let is_compressed = |path: &PathBuf| path.extension().is_some_and(|end| end == COMPRESSED || end == UNFINISHED);
        self.all().into_iter().filter(|path| !is_compressed(path)).collect()
    }

    /// The compressed files, oldest first, but for copies of those that were listed as `uncompressed` a moment ago.
    pub(crate) fn compressed_except(&self, uncompressed: &[PathBuf]) -> Vec<PathBuf> {
        let mut files = self.all();
        files.retain(|path| {
            path.extension().is_some_and(|found| found == COMPRESSED)
                && !uncompressed.contains(&path.with_extension(""))
        });
        files
    }

    /// Rotated files, oldest first, then the current one.
    pub fn all(&self) -> Vec<PathBuf> {
        let prefix = format!("{}.log.", self.restart_count);
        let mut rotated: Vec<PathBuf> = fs::read_dir(&self.dir)
            .into_iter()
            .flatten()
            .filter_map(Result::ok)
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
            .map(|entry| entry.path())
            .collect();

        rotated.sort();
        rotated.push(self.current());
        rotated
    }

    fn rotated_name(&self) -> PathBuf {
        let now = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S").to_string();
        self.dir.join(format!("{}.log.{now}", self.restart_count))
    }
}

impl Kubelet {
    /// Links `<pod>_<namespace>_<container>-<id>.log` to a container's log: collectors read its metadata from that name.
    pub(super) fn link_log(&self, pod: &Pod, container: &str, restart_count: u32, id: &str) {
        let Some(dir) = &self.settings.container_logs_dir else { return };
        let name = format!("{}_{}_{container}-{id}", pod::name(pod), pod::namespace(pod));
        let name = path_component(&name);
        let link = dir.join(format!("{}.log", &name[..name.len().min(LINK_STEM_BYTES_MAX)]));
        let target = std::path::absolute(LogPaths::of(self, pod, container, restart_count).current());
        if let Err(error) = target.and_then(|target| std::os::unix::fs::symlink(target, &link)) {
            tracing::warn!(link = %link.display(), %error, "failed to link a container's log");
        }
    }

    /// Removes the links to a log file, or to the files in a directory.
    pub(super) fn unlink_logs(&self, target: &Path) {
        let Ok(target) = std::path::absolute(target) else { return };
        let links = self.settings.container_logs_dir.iter().flat_map(fs::read_dir).flatten().flatten();
        for link in links.filter(|link| fs::read_link(link.path()).is_ok_and(|found| found.starts_with(&target))) {
            if let Err(error) = fs::remove_file(link.path()) {
                tracing::warn!(link = %link.path().display(), %error, "failed to remove the link to a container's log");
            }
        }
    }
}

/// Rotates logs of running containers that grew beyond `bytes_max`, keeping `files_max` files each.
pub async fn rotate_logs(kubelet: Arc<Kubelet>, bytes_max: u64, files_max: usize) {
    loop {
        tokio::select! {
            () = kubelet.stop.cancelled() => return,
            () = tokio::time::sleep(ROTATE_PERIOD) => {}
        }
        for pod in kubelet.pods() {
            for (id, paths) in running_containers(&kubelet, &pod).await {
                if let Err(error) = rotate(&kubelet, &id, paths, bytes_max, files_max).await {
                    tracing::warn!(pod = pod::name(&pod), %error, "failed to rotate container logs");
                }
            }
        }
    }
}

/// Their IDs and logs. While a postStart hook runs, the pod's status lags, so then the runtime is asked.
async fn running_containers(kubelet: &Kubelet, pod: &Pod) -> Vec<(String, LogPaths)> {
    let running_id = |status: &ContainerStatus| {
        status.state.as_ref()?.running.as_ref()?;
        Some(status.container_id.as_ref()?.split_once("://")?.1.to_owned())
    };
    let may_be_in_hook = |container: &Container| {
        container.lifecycle.as_ref().is_some_and(|lifecycle| lifecycle.post_start.is_some())
            && pod::container_status(pod, &container.name).and_then(running_id).is_none()
    };

    if !pod::has_ended(pod)
        && pod::long_running_containers(pod).any(may_be_in_hook)
        && let Ok(actual) = kubelet.settings.runtime.observe(pod::uid(pod)).await
    {
        let running = actual.containers.into_iter().filter(|container| container.state == State::Running);
        return running.map(|found| (found.id, LogPaths::of(kubelet, pod, &found.name, found.restart_count))).collect();
    }

    let of_status = |status: &ContainerStatus| {
        Some((running_id(status)?, LogPaths::of(kubelet, pod, &status.name, status.restart_count.unsigned_abs())))
    };
    pod::container_statuses(pod).filter_map(of_status).collect()
}

async fn rotate(kubelet: &Kubelet, id: &str, paths: LogPaths, bytes_max: u64, files_max: usize) -> io::Result<()> {
    match fs::metadata(paths.current()) {
        Ok(current) if current.len() <= bytes_max => return Ok(()),
        Ok(_) => fs::rename(paths.current(), paths.rotated_name())?,
        // It was deleted, or the last reopening failed: the runtime still writes to the old file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::create_dir_all(&paths.dir)?,
        Err(error) => return Err(error),
    }
    kubelet.settings.runtime.reopen_log(id).await.map_err(io::Error::other)?;

    tokio::task::spawn_blocking(move || shrink(&paths, files_max)).await?
}

/// Removes the oldest files, and compresses the others, since they count against the pod's ephemeral storage. As upstream, the
/// newest rotated file stays as it is: collectors may still be reading it.
fn shrink(paths: &LogPaths, files_max: usize) -> io::Result<()> {
    let (unfinished, files): (Vec<_>, Vec<_>) =
        paths.all().into_iter().partition(|path| path.extension().is_some_and(|end| end == UNFINISHED));
    unfinished.iter().chain(files.iter().rev().skip(files_max)).try_for_each(fs::remove_file)?;

    paths.uncompressed().iter().rev().skip(2).try_for_each(|path| compress(path))
}

fn compress(path: &Path) -> io::Result<()> {
    let mut log = fs::File::open(path)?;
    let unfinished = path.with_added_extension(UNFINISHED);
    let file = fs::File::create(&unfinished)?;
    file.set_permissions(log.metadata()?.permissions())?;

    let mut encoder = GzEncoder::new(file, Compression::fast());
    io::copy(&mut log, &mut encoder)?;
    encoder.finish()?.sync_all()?;

    fs::rename(unfinished, path.with_added_extension(COMPRESSED))?;
    fs::remove_file(path)
}

/// The last `bytes_max` bytes of a file.
pub(super) fn tail(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    use std::io::{Read, Seek, SeekFrom};
    let mut file = fs::File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(bytes_max)))?;
    let mut bytes = Vec::new();
    file.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The last records of a CRI log, as the container wrote them: a partial record (tag `P`) gets no newline.
pub(super) fn last_lines(path: &Path, lines: usize) -> io::Result<String> {
    let bytes = tail(path, TAIL_BYTES_MAX)?;
    let text = String::from_utf8_lossy(&bytes);
    let records = text.split_terminator('\n').filter_map(|record| {
        let mut fields = record.splitn(4, ' ').skip(1);
        let stream = fields.next()?;
        let tag = fields.next()?;
        let end = if tag.starts_with('P') { "" } else { "\n" };
        // The first record may have lost its beginning.
        matches!(stream, "stdout" | "stderr").then(|| format!("{}{end}", fields.next().unwrap_or_default()))
    });

    let records: Vec<String> = records.collect();
    Ok(records[records.len().saturating_sub(lines)..].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_rotated_files_are_compressed_and_the_oldest_removed() {
        let dir = tempfile::tempdir().unwrap();
        let paths = LogPaths { dir: dir.path().to_owned(), restart_count: 0 };
        for name in ["0.log.1.gz", "0.log.2", "0.log.2.tmp", "0.log.3", "0.log"] {
            fs::write(dir.path().join(name), name).unwrap();
        }

        shrink(&paths, 3).unwrap();

        assert_eq!(paths.all(), ["0.log.2.gz", "0.log.3", "0.log"].map(|name| dir.path().join(name)));
        assert_eq!(paths.uncompressed(), paths.all()[1..]);
        let decoder = flate2::read::GzDecoder::new(fs::File::open(&paths.all()[0]).unwrap());
        assert_eq!(io::read_to_string(decoder).unwrap(), "0.log.2");
    }

    #[test]
    fn output_without_a_final_newline_gets_none() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "t stdout F old\nt stderr F a b\nt stdout P DONE\n").unwrap();
        assert_eq!(last_lines(file.path(), 2).unwrap(), "a b\nDONE");
        fs::write(file.path(), "").unwrap();
        assert_eq!(last_lines(file.path(), 2).unwrap(), "");
    }
}
