//! Backup archives in an S3 bucket, and the small objects in a folder beside them.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use futures::TryStreamExt as _;
use object_store::{
    ClientOptions, ObjectStore as _, ObjectStoreExt as _, PutPayload, RetryConfig, WriteMultipart,
    aws::{AmazonS3, AmazonS3Builder, Checksum},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use xebec_client::aws_http::AwsHttp;

use super::directory::{Directory, checksum};
use crate::{
    files::{self, Staging},
    machine::{
        config::{S3, split_s3_url},
        service::ENVIRONMENT_FILE,
    },
};

/// Parts of an upload in flight, of 5 MiB each.
const PARTS_IN_FLIGHT_MAX: usize = 4;
const READ_BYTES: usize = 1024 * 1024;
/// Retries of one request.
const RETRIES_MAX: usize = 4;
/// Time for one request that writes: a part at 20 kB/s.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);
/// A download may take any time while bytes keep arriving. It is resumed after an error within the second limit.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const RESUME_MAX: Duration = Duration::from_hours(24);

/// The objects below a prefix.
pub struct Bucket {
    writer: AmazonS3,
    /// For a service other than AWS, if `writer` is refused: one that adds checksums.
    checksum_writer: Option<AmazonS3>,
    /// Whether `checksum_writer` has written an object that `writer` could not.
    needs_checksums: AtomicBool,
    reader: AmazonS3,
    prefix: object_store::path::Path,
    pub url: String,
}

impl Bucket {
    pub fn open(settings: &S3) -> Result<Self> {
        let (bucket, prefix) = split_s3_url(&settings.url).context("not an s3:// URL")?;
        let variables = variables()?;
        let http = AwsHttp::new(|name| variables.get(name).cloned())?;
        let client =
            |options| builder(settings, &variables, options).with_http_connector(http.clone()).with_bucket_name(bucket);

        // A bucket with Object Lock takes no part without a checksum. Not every compatible service knows this header.
        let plain = client(ClientOptions::new().with_timeout(WRITE_TIMEOUT));
        let with_checksums = plain.clone().with_checksum_algorithm(Checksum::SHA256).build()?;
        let is_aws = settings.endpoint.is_none() && !variables.keys().any(|name| name.starts_with("AWS_ENDPOINT"));
        let (writer, checksum_writer) =
            if is_aws { (with_checksums, None) } else { (plain.build()?, Some(with_checksums)) };

        Ok(Self {
            writer,
            checksum_writer,
            needs_checksums: AtomicBool::new(false),
            reader: client(ClientOptions::new().with_timeout_disabled().with_read_timeout(READ_TIMEOUT)).build()?,
            prefix: prefix.into(),
            url: settings.url.trim_end_matches('/').to_owned(),
        })
    }

    fn key(&self, file: &Path) -> object_store::path::Path {
        self.prefix.clone().join(&*file.file_name().unwrap_or_default().to_string_lossy())
    }

    /// The objects' names.
    pub async fn list(&self) -> Result<Vec<PathBuf>> {
        let listed = self.reader.list_with_delimiter(Some(&self.prefix)).await;
        let objects = listed.with_context(|| format!("failed to list {}", self.url))?.objects;
        Ok(objects.iter().filter_map(|object| object.location.filename().map(PathBuf::from)).collect())
    }

    /// Uploads an archive of the backup directory by way of a local copy in `staging_dir`, and reads it back.
    pub async fn upload_from(&self, directory: &Directory, archive: &Path, staging_dir: PathBuf) -> Result<()> {
        let staging = Staging::create(staging_dir)?;
        let copy = staging.0.join(archive.file_name().context("an archive has no name")?);
        directory.fetch(archive.to_owned(), copy.clone()).await?;
        let expected = checksum(&copy)?;
        self.upload(&copy).await?;

        match self.download(&copy).await {
            // Write-only credentials are a common precaution.
            Err(error) if is_denied(&error) => {
                tracing::warn!(url = self.url, "failed to verify an upload: the credentials may not read it");
                return Ok(());
            }
            downloaded => downloaded.with_context(|| format!("failed to read the archive back from {}", self.url))?,
        }

        if checksum(&copy)? != expected {
            self.delete(&copy).await?;
            bail!("the archive differs when it is read back from {}", self.url);
        }
        Ok(())
    }

    /// Begins an upload and aborts it, which makes no object and needs no right to read or delete one.
    pub async fn check_writable(&self) -> Result<()> {
        let begun = self.writer.put_multipart(&self.key(Path::new("probe"))).await;
        let mut upload = begun.with_context(|| format!("failed to begin an upload to {}", self.url))?;
        // It has no parts to pay for.
        upload.abort().await.ok();
        Ok(())
    }

    /// Uploads a file under its own name. The object appears only when it is complete.
    async fn upload(&self, file: &Path) -> Result<()> {
        let key = self.key(file);
        let mut uploaded = upload(&self.writer, file, &key).await;
        if uploaded.is_err()
            && let Some(writer) = &self.checksum_writer
        {
            uploaded = upload(writer, file, &key).await.or(uploaded);
        }
        uploaded.with_context(|| format!("failed to upload {} to {}", file.display(), self.url))
    }

    /// Writes the object that has the file's name.
    pub async fn download(&self, file: &Path) -> Result<()> {
        let mut chunks = self.reader.get(&self.key(file)).await?.into_stream();
        let mut target = tokio::fs::File::create(file).await?;
        while let Some(chunk) = chunks.try_next().await? {
            target.write_all(&chunk).await?;
        }
        Ok(target.flush().await?)
    }

    pub async fn delete(&self, name: &Path) -> Result<()> {
        self.writer
            .delete(&self.key(name))
            .await
            .with_context(|| format!("failed to delete {} from {}", name.display(), self.url))
    }

    fn key_in(&self, folder: &str, name: &str) -> object_store::path::Path {
        self.prefix.clone().join(folder).join(name)
    }

    /// The names of the objects in a folder that sort behind `start`.
    pub async fn list_in(&self, folder: &str, start: Option<&str>) -> Result<Vec<PathBuf>> {
        let prefix = self.prefix.clone().join(folder);
        let objects = match start {
            Some(start) => self.reader.list_with_offset(Some(&prefix), &self.key_in(folder, start)),
            None => self.reader.list(Some(&prefix)),
        };

        let names = objects.map_ok(|object| PathBuf::from(object.location.filename().unwrap_or_default()));
        names.try_collect::<Vec<_>>().await.with_context(|| format!("failed to list {}/{folder}", self.url))
    }

    /// Writes an object with one request. It is not read back: the request's signature covers its content.
    pub async fn put_in(&self, folder: &str, name: &str, content: Vec<u8>) -> Result<()> {
        let key = self.key_in(folder, name);
        let payload = PutPayload::from(content);
        let known = self.checksum_writer.as_ref().filter(|_| self.needs_checksums.load(Ordering::Relaxed));

        let mut written = known.unwrap_or(&self.writer).put(&key, payload.clone()).await;
        if written.is_err()
            && known.is_none()
            && let Some(writer) = &self.checksum_writer
        {
            written = writer.put(&key, payload).await.or(written);
            self.needs_checksums.store(written.is_ok(), Ordering::Relaxed);
        }
        written.map(drop).with_context(|| format!("failed to write to {}", self.url))
    }

    /// `None` if there is no such object.
    pub async fn get_in(&self, folder: &str, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>> {
        let key = self.key_in(folder, name);
        let object = match self.reader.get(&key).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            found => found?,
        };
        ensure!(object.meta.size <= bytes_max, "it has more than {bytes_max} bytes");
        Ok(Some(object.bytes().await?.into()))
    }

    pub async fn delete_in(&self, folder: &str, name: &str) -> Result<()> {
        let key = self.key_in(folder, name);
        self.writer.delete(&key).await.with_context(|| format!("failed to delete {name} from {}", self.url))
    }
}

/// Whether the credentials lack the permission.
pub fn is_denied(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(object_store::Error::PermissionDenied { .. }))
}

fn builder(settings: &S3, variables: &BTreeMap<String, String>, options: ClientOptions) -> AmazonS3Builder {
    let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RESUME_MAX, ..RetryConfig::default() };
    let mut builder = AmazonS3Builder::new().with_client_options(options).with_retry(retry);
    // Archives are deleted one at a time, and some compatible services lack the bulk request.
    builder = builder.with_disable_bulk_delete(true);

    for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }

    // Applied last, so that config.yaml overrides the environment.
    if let Some(endpoint) = &settings.endpoint {
        builder = builder.with_endpoint(endpoint).with_allow_http(endpoint.starts_with("http://"));
    }
    if let Some(region) = &settings.region {
        builder = builder.with_region(region);
    }
    if let (Some(id), Some(secret)) = (&settings.access_key_id, &settings.secret_access_key) {
        builder = builder.with_access_key_id(id).with_secret_access_key(secret);
    }
    builder
}

/// Each value that an `AWS_*` variable has, in the services' file or in this process.
pub fn aws_variables() -> Result<Vec<(String, String)>> {
    Ok(assignments()?.into_iter().filter(|(name, _)| name.starts_with("AWS_")).collect())
}

fn variables() -> Result<BTreeMap<String, String>> {
    Ok(assignments()?.into_iter().collect())
}

/// Those of the services' file, so that commands have the same credentials and proxy, and then those of this process.
fn assignments() -> Result<Vec<(String, String)>> {
    let file = files::read_optional(ENVIRONMENT_FILE.as_ref())?.unwrap_or_default();
    let of_file = file.lines().filter_map(|line| line.split_once('='));
    let of_file =
        of_file.map(|(name, value)| (name.trim().to_owned(), value.trim().trim_matches(['"', '\'']).to_owned()));
    let of_process =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    Ok(of_file.chain(of_process).collect())
}

async fn upload(writer: &AmazonS3, file: &Path, key: &object_store::path::Path) -> Result<()> {
    let mut source = tokio::fs::File::open(file).await?;
    let mut parts = WriteMultipart::new(writer.put_multipart(key).await?);
    if let Err(error) = copy(&mut source, &mut parts).await {
        // S3 charges for the parts until then; the first error is the one to report.
        parts.abort().await.ok();
        return Err(error);
    }
    Ok(parts.finish().await.map(drop)?)
}

async fn copy(source: &mut tokio::fs::File, parts: &mut WriteMultipart) -> Result<()> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        parts.wait_for_capacity(PARTS_IN_FLIGHT_MAX).await?;
        match source.read(&mut buffer).await? {
            0 => return Ok(()),
            length => parts.write(&buffer[..length]),
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::{
        backup::fake_s3::{FakeS3, Policy},
        testing,
    };

    async fn upload_to(policy: Policy) -> (Result<()>, Vec<String>) {
        let (dir, machine) = testing::machine("backup: {directory: DIR/backups}");
        let directory = Directory::of(&machine);
        let archive = directory.publish(dir.path().join("config.yaml"), "manual", Timestamp::UNIX_EPOCH).await.unwrap();
        let service = FakeS3::start(policy).await;

        let bucket = Bucket::open(&service.settings).unwrap();
        (bucket.upload_from(&directory, &archive, dir.path().join("staging")).await, service.keys())
    }

    #[tokio::test]
    async fn an_archive_reaches_a_bucket_that_is_write_only_or_locked() {
        for policy in [Policy::Open, Policy::WriteOnly, Policy::Locked] {
            let (uploaded, keys) = upload_to(policy).await;
            uploaded.unwrap();
            assert_eq!(keys.len(), 1, "{policy:?}");
        }
        assert!(is_denied(&upload_to(Policy::Closed).await.0.unwrap_err()));
    }

    #[tokio::test]
    async fn the_probe_needs_only_the_permission_to_write_and_leaves_no_object() {
        for (policy, is_writable) in [(Policy::WriteOnly, true), (Policy::Closed, false)] {
            let service = FakeS3::start(policy).await;
            assert_eq!(Bucket::open(&service.settings).unwrap().check_writable().await.is_ok(), is_writable);
            assert!(service.keys().is_empty());
        }
    }
}
