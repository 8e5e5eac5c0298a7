//! The folder that holds the journal's copy, beside the archives of a directory or a bucket. Every call on a directory has a
//! deadline, and a file appears only when it is complete.

use std::{
    cell::RefCell,
    fs::{self, File},
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use nix::sys::statvfs::statvfs;
use tokio::sync::Semaphore;
use xebec_installer_core::{
    backup_space,
    journal_files::{Name, Retention},
};

use crate::{
    backup::{
        bucket::Bucket,
        directory::{self, journal_folder},
    },
    files,
    machine::{config::S3, keys::Keys},
    wait::within,
};

/// Far above what a master writes: one block of the largest size, and the largest shared state.
const FILE_BYTES_MAX: u64 = 512 << 20;
/// Time for one write, deletion or listing of a directory, and the rate by which a file's size extends it.
const TIMEOUT: Duration = Duration::from_secs(15);
const BYTES_PER_SECOND_MIN: u64 = 20_000;
/// Time for a restore to read one file of a directory.
const READ_TIMEOUT: Duration = Duration::from_secs(300);

/// A backup directory or a bucket.
pub struct Place {
    /// Its path or URL.
    pub label: String,
    folder: String,
    kind: Kind,
}

enum Kind {
    Directory {
        path: PathBuf,
        turn: Arc<Semaphore>,
    },
    Bucket {
        settings: S3,
        /// Opened again after a failed write, which new credentials may cure.
        client: RefCell<Option<Rc<Bucket>>>,
    },
}

impl Place {
    pub fn directory(path: &Path, keys: &Keys) -> Self {
        let kind = Kind::Directory { path: path.to_owned(), turn: Arc::new(Semaphore::new(1)) };
        Self { label: path.display().to_string(), folder: journal_folder(&keys.fingerprint()), kind }
    }

    pub fn bucket(settings: &S3, keys: &Keys) -> Self {
        let kind = Kind::Bucket { settings: settings.clone(), client: RefCell::default() };
        Self { label: settings.url.trim_end_matches('/').to_owned(), folder: journal_folder(&keys.fingerprint()), kind }
    }

    pub fn is_bucket(&self) -> bool {
        matches!(self.kind, Kind::Bucket { .. })
    }

    /// The folder's path or URL.
    pub fn location(&self) -> String {
        format!("{}/{}", self.label, self.folder)
    }

    /// Tells it from any other place. Two services may have buckets of one name.
    pub fn identity(&self) -> String {
        match &self.kind {
            Kind::Bucket { settings: S3 { endpoint: Some(endpoint), .. }, .. } => {
                format!("{} at {endpoint}", self.location())
            }
            _ => self.location(),
        }
    }

    /// The files beside the folder, among which the archives are.
    pub async fn archives(&self) -> Result<Vec<PathBuf>> {
        match &self.kind {
            Kind::Directory { path, turn } => {
                let dir = path.clone();
                self.call(turn, TIMEOUT, move || directory::entries(&dir)).await
            }
            Kind::Bucket { settings, client } => open(settings, client)?.list().await,
        }
    }

    /// Whether the folder is known to be gone, as after a mount came back empty. A bucket's credentials may not allow a look.
    pub async fn is_missing(&self) -> Result<bool> {
        let Kind::Directory { path, turn } = &self.kind else { return Ok(false) };
        let dir = path.join(&self.folder);
        self.call(turn, TIMEOUT, move || Ok(!dir.try_exists()?)).await
    }

    /// The files whose names sort behind `start`.
    pub async fn list(&self, start: Option<&str>) -> Result<Vec<Name>> {
        let paths = match &self.kind {
            Kind::Directory { path, turn } => {
                let dir = path.join(&self.folder);
                self.call(turn, TIMEOUT, move || directory::entries(&dir)).await?
            }
            Kind::Bucket { settings, client } => open(settings, client)?.list_in(&self.folder, start).await?,
        };

        let texts = paths.iter().filter_map(|path| path.file_name()?.to_str());
        Ok(texts.filter(|text| start.is_none_or(|start| *text > start)).filter_map(Name::parse).collect())
    }

    /// In a directory it leaves room for the next archives, which have about `archive_bytes` each.
    pub async fn put(&self, name: &Name, content: Vec<u8>, archive_bytes: u64) -> Result<()> {
        let limit = TIMEOUT + Duration::from_secs(content.len() as u64 / BYTES_PER_SECOND_MIN);
        match &self.kind {
            Kind::Directory { path, turn } => {
                let (dir, name) = (path.join(&self.folder), name.clone());
                self.call(turn, limit, move || write(&dir, &name, &content, archive_bytes)).await
            }
            Kind::Bucket { settings, client } => {
                let bucket = open(settings, client)?;
                let written = within(limit, bucket.put_in(&self.folder, &name.to_string(), content)).await;
                if written.is_err() {
                    *client.borrow_mut() = None;
                }
                written
            }
        }
    }

    /// `None` if there is no such file.
    pub async fn get(&self, name: &Name) -> Result<Option<Vec<u8>>> {
        let name = name.to_string();
        match &self.kind {
            Kind::Directory { path, turn } => {
                let file = path.join(&self.folder).join(name);
                self.call(turn, READ_TIMEOUT, move || read(&file)).await
            }
            Kind::Bucket { settings, client } => {
                open(settings, client)?.get_in(&self.folder, &name, FILE_BYTES_MAX).await
            }
        }
    }

    pub async fn expire(&self, retention: &Retention) -> Result<()> {
        let names = self.list(None).await?;
        for name in retention.obsolete(&names) {
            self.delete(name).await?;
        }
        Ok(())
    }

    async fn delete(&self, name: &Name) -> Result<()> {
        let name = name.to_string();
        match &self.kind {
            Kind::Directory { path, turn } => {
                let file = path.join(&self.folder).join(name);
                self.call(turn, TIMEOUT, move || files::remove_file(&file)).await
            }
            Kind::Bucket { settings, client } => {
                let bucket = open(settings, client)?;
                within(TIMEOUT, bucket.delete_in(&self.folder, &name)).await
            }
        }
    }

    async fn call<T: Send + 'static>(
        &self,
        turn: &Arc<Semaphore>,
        limit: Duration,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        directory::in_turn(turn, limit, work).await.with_context(|| format!("backup directory {}", self.label))
    }
}

fn open(settings: &S3, client: &RefCell<Option<Rc<Bucket>>>) -> Result<Rc<Bucket>> {
    let bucket = match client.take() {
        Some(bucket) => bucket,
        None => Rc::new(Bucket::open(settings)?),
    };
    *client.borrow_mut() = Some(Rc::clone(&bucket));
    Ok(bucket)
}

fn write(dir: &Path, name: &Name, content: &[u8], archive_bytes: u64) -> Result<()> {
    files::create_dir(dir, 0o700)?;
    let disk = statvfs(dir)?;
    let free_bytes = (disk.blocks_available() * disk.fragment_size()).saturating_sub(content.len() as u64);
    let reserve_bytes = backup_space::journal_reserve(disk.blocks() * disk.fragment_size(), archive_bytes);
    ensure!(free_bytes >= reserve_bytes, "its disk is nearly full, and {} MiB stay free", reserve_bytes >> 20);

    // Masters may share the folder, and each writes one file at a time.
    let partial = dir.join(format!(".{}.partial", name.master));
    let target = dir.join(name.to_string());
    let publish = || {
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&partial, &target)
    };

    if let Err(error) = publish() {
        files::remove_file(&partial)?;
        return Err(error.into());
    }
    files::sync_parent(&target)
}

fn read(file: &Path) -> Result<Option<Vec<u8>>> {
    let Some(metadata) = files::unless_missing(file.metadata())? else { return Ok(None) };
    ensure!(metadata.len() <= FILE_BYTES_MAX, "it has more than {FILE_BYTES_MAX} bytes");
    Ok(files::unless_missing(fs::read(file))?)
}
