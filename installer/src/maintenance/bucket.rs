//! Backup archives in an S3 bucket.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use futures::TryStreamExt as _;
use object_store::{
    ObjectStore as _, ObjectStoreExt as _, RetryConfig, WriteMultipart,
    aws::{AmazonS3, AmazonS3Builder},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::machine::config::{S3, split_s3_url};

/// Parts of an upload in flight, of 5 MiB each.
const PARTS_IN_FLIGHT_MAX: usize = 4;
const READ_BYTES: usize = 1024 * 1024;
/// Retries of one request.
const RETRIES_MAX: usize = 4;

/// The objects below a prefix.
pub struct Bucket {
    store: AmazonS3,
    prefix: object_store::path::Path,
    url: String,
}

impl Bucket {
    pub fn open(settings: &S3) -> Result<Self> {
        let (bucket, prefix) = split_s3_url(&settings.url).context("not an s3:// URL")?;
        let retry = RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() };
        let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
        if let Some(endpoint) = &settings.endpoint {
            builder = builder.with_endpoint(endpoint).with_allow_http(endpoint.starts_with("http://"));
        }
        if let Some(region) = &settings.region {
            builder = builder.with_region(region);
        }
        if let (Some(id), Some(secret)) = (&settings.access_key_id, &settings.secret_access_key) {
            builder = builder.with_access_key_id(id).with_secret_access_key(secret);
        }
        Ok(Self { store: builder.build()?, prefix: prefix.into(), url: settings.url.trim_end_matches('/').to_owned() })
    }

    fn key(&self, file: &Path) -> object_store::path::Path {
        self.prefix.clone().join(&*file.file_name().unwrap_or_default().to_string_lossy())
    }

    /// The objects' names.
    pub async fn list(&self) -> Result<Vec<PathBuf>> {
        let listed = self.store.list_with_delimiter(Some(&self.prefix)).await;
        let objects = listed.with_context(|| format!("failed to list {}", self.url))?.objects;
        Ok(objects.iter().filter_map(|object| object.location.filename().map(PathBuf::from)).collect())
    }

    /// Uploads a file under its own name. The object appears only when it is complete.
    pub async fn upload(&self, file: &Path) -> Result<()> {
        let upload = async {
            let mut source = tokio::fs::File::open(file).await?;
            let mut parts = WriteMultipart::new(self.store.put_multipart(&self.key(file)).await?);
            if let Err(error) = copy(&mut source, &mut parts).await {
                // S3 charges for the parts until then; the first error is the one to report.
                parts.abort().await.ok();
                return Err(error);
            }
            Ok(parts.finish().await.map(drop)?)
        };
        upload.await.with_context(|| format!("failed to upload {} to {}", file.display(), self.url))
    }

    /// Writes the object that has the file's name.
    pub async fn download(&self, file: &Path) -> Result<()> {
        let mut chunks = self.store.get(&self.key(file)).await?.into_stream();
        let mut target = tokio::fs::File::create(file).await?;
        while let Some(chunk) = chunks.try_next().await? {
            target.write_all(&chunk).await?;
        }
        Ok(target.flush().await?)
    }

    pub async fn delete(&self, name: &Path) -> Result<()> {
        self.store
            .delete(&self.key(name))
            .await
            .with_context(|| format!("failed to delete {} from {}", name.display(), self.url))
    }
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
