//! Where backups are stored: a directory, or S3-compatible storage.
//!
//! **Invariant:** a file gets its name only once it is complete and durable.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures::StreamExt as _;
use futures::future::join_all;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::buffered::BufWriter;
use object_store::path::Path as Key;
use object_store::{ObjectStore as _, ObjectStoreExt as _, RetryConfig};
use tokio::fs::{self, File};
use tokio::io::AsyncWriteExt as _;

/// The smallest part that S3 accepts, so that slow links finish one before the request times out.
const PART_BYTES: usize = 5 << 20;
const DOWNLOADS_MAX: usize = 16;
const RETRIES_MAX: usize = 2;
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// A place for files.
#[derive(Clone, Debug)]
pub enum Storage {
    /// A directory. It is not created, because it may be on a disk that is not mounted.
    Directory(PathBuf),
    /// S3-compatible storage.
    Bucket(Bucket),
}

/// A folder in an S3 bucket.
#[derive(Clone, Debug)]
pub struct Bucket {
    /// Name of the bucket.
    pub name: String,
    /// The folder; may be empty.
    pub prefix: String,
    /// URL of the service, unless it is AWS.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: String,
    /// An access key's ID and the file with its secret; otherwise `AWS_*` variables or the machine's role are used.
    pub access_key: Option<(String, PathBuf)>,
}

impl Storage {
    /// The folder with the pieces of continuous backups.
    pub(super) fn changes(&self) -> Self {
        self.folder("changes")
    }

    /// The folder with the audit log.
    pub(super) fn audit(&self) -> Self {
        self.folder("audit")
    }

    fn folder(&self, name: &str) -> Self {
        match self {
            Self::Directory(dir) => Self::Directory(dir.join(name)),
            Self::Bucket(it) => Self::Bucket(Bucket { prefix: format!("{}/{name}", it.prefix), ..it.clone() }),
        }
    }

    /// Returns a local path for each file, in order. Those in a bucket are downloaded into `dir`.
    pub(super) async fn get(&self, names: &[String], dir: &Path) -> io::Result<Vec<io::Result<PathBuf>>> {
        let bucket = match self {
            Self::Directory(own) => return Ok(names.iter().map(|name| Ok(own.join(name))).collect()),
            Self::Bucket(bucket) => bucket,
        };
        let client = bucket.connect()?;
        let download = async |name: &String| {
            let mut chunks = client.get(&bucket.key(name)).await.map_err(io::Error::other)?.into_stream();
            let path = dir.join(name);
            let mut file = File::create(&path).await?;
            while let Some(chunk) = chunks.next().await {
                file.write_all(&chunk.map_err(io::Error::other)?).await?;
            }
            file.flush().await.map(|()| path)
        };
        let mut paths = Vec::new();
        for some in names.chunks(DOWNLOADS_MAX) {
            paths.extend(join_all(some.iter().map(&download)).await);
        }
        Ok(paths)
    }

    /// Names and sizes of the files whose names begin with `prefix`.
    pub async fn list(&self, prefix: &str) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        match self {
            Self::Directory(dir) => {
                let mut entries = fs::read_dir(dir).await?;
                while let Some(entry) = entries.next_entry().await? {
                    let name = entry.file_name().to_string_lossy().into_owned();
                    // Retention may have deleted it just now.
                    if let Ok(metadata) = entry.metadata().await {
                        files.push((name, metadata.len()));
                    }
                }
            }
            Self::Bucket(bucket) => {
                let client = bucket.connect()?;
                let listed = client.list_with_delimiter(Some(&bucket.key(""))).await.map_err(io::Error::other)?;
                for object in listed.objects {
                    files.extend(object.location.filename().map(|name| (name.to_owned(), object.size)));
                }
            }
        }
        files.retain(|(name, _)| name.starts_with(prefix));
        Ok(files)
    }

    /// Stores a copy of a file, and returns its size. In a directory, it is called `partial` until it is complete.
    pub async fn put(&self, from: &Path, name: &str, partial: &str) -> io::Result<u64> {
        match self {
            Self::Directory(dir) => {
                let partial = dir.join(partial);
                let copied = copy(from, &partial, &dir.join(name)).await;
                if copied.is_err() {
                    // If it stays, the next attempt overwrites it.
                    let _ = fs::remove_file(&partial).await;
                    return copied;
                }
                File::open(dir).await?.sync_all().await?;
                copied
            }
            Self::Bucket(bucket) => {
                let mut file = File::open(from).await?;
                let client = Arc::new(bucket.connect()?);
                let mut upload = BufWriter::with_capacity(client, bucket.key(name), PART_BYTES).with_max_concurrency(1);
                let copied = tokio::io::copy(&mut file, &mut upload).await;
                if copied.is_err() {
                    // The first error has the cause.
                    let _ = upload.abort().await;
                    return copied;
                }
                upload.shutdown().await?;
                copied
            }
        }
    }

    pub(super) async fn delete(&self, name: &str) -> io::Result<()> {
        match self {
            Self::Directory(dir) => fs::remove_file(dir.join(name)).await,
            Self::Bucket(bucket) => {
                let client = bucket.connect()?;
                client.delete(&bucket.key(name)).await.map_err(io::Error::other)
            }
        }
    }

    /// Returns true if the files are on the same file system as `other`.
    pub(super) async fn shares_disk_with(&self, other: &Path) -> bool {
        use std::os::unix::fs::MetadataExt as _;
        let Self::Directory(dir) = self else { return false };
        matches!((fs::metadata(dir).await, fs::metadata(other).await), (Ok(one), Ok(two)) if one.dev() == two.dev())
    }
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Directory(dir) => dir.display().to_string(),
            Self::Bucket(bucket) => format!("s3://{}/{}", bucket.name, bucket.prefix),
        };
        f.write_str(text.trim_end_matches('/'))
    }
}

impl Bucket {
    fn connect(&self) -> io::Result<AmazonS3> {
        let mut builder = match &self.access_key {
            Some((id, path)) => {
                let secret = selvedge_proto::text_file::read(path)
                    .map_err(|error| io::Error::other(format!("cannot read `{}`: {error}", path.display())))?;
                AmazonS3Builder::new().with_access_key_id(id).with_secret_access_key(secret.trim())
            }
            None => AmazonS3Builder::from_env(),
        };
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_endpoint(endpoint).with_allow_http(endpoint.starts_with("http://"));
        }
        // Buckets with Object Lock require a checksum, but R2 refuses it on parts. The signature covers the content too.
        if !builder.get_config_value(&AmazonS3ConfigKey::Endpoint).is_some_and(|url| is_r2(&url)) {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        builder
            .with_bucket_name(&self.name)
            .with_region(&self.region)
            .with_retry(RetryConfig {
                max_retries: RETRIES_MAX,
                retry_timeout: RETRY_TIMEOUT,
                ..RetryConfig::default()
            })
            // Not every compatible service has it.
            .with_disable_bulk_delete(true)
            .build()
            .map_err(io::Error::other)
    }

    fn key(&self, name: &str) -> Key {
        Key::from(format!("{}/{name}", self.prefix))
    }
}

fn is_r2(endpoint: &str) -> bool {
    reqwest::Url::parse(endpoint)
        .is_ok_and(|url| url.domain().is_some_and(|it| it.ends_with(".r2.cloudflarestorage.com")))
}

async fn copy(from: &Path, partial: &Path, to: &Path) -> io::Result<u64> {
    let mut source = File::open(from).await?;
    let mut file = File::create(partial).await?;
    let bytes = tokio::io::copy(&mut source, &mut file).await?;
    file.sync_all().await?;
    fs::rename(partial, to).await?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r2_is_known_by_its_host_name() {
        assert!(is_r2("https://1234.eu.r2.cloudflarestorage.com"));
        assert!(!is_r2("https://s3.example.com/a.r2.cloudflarestorage.com"));
    }
}
