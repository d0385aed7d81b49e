//! Receives release files from a source that is not trusted, with limits on size and time.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use tokio::io::AsyncWriteExt as _;

use crate::manifest::Check;
use crate::{Error, File, Manifest, os};

const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// A broker may have to fetch the file itself before it responds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);
/// Left free for the services' own data.
const RESERVE_MIB: u64 = 256;
pub(crate) const PARTIAL: &str = "partial";

/// The body of a download.
pub type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// Where a machine gets release files.
pub trait Source: Send + Sync {
    /// Starts a download. `round` counts retries from 0, so that each can use another broker.
    fn fetch(&self, name: &str, round: usize) -> impl Future<Output = io::Result<Chunks>> + Send;

    /// Called after the download. False postpones the attempt, to spare open sessions.
    fn may_restart(&self) -> bool {
        true
    }
}

/// Receives a manifest or a signature.
pub async fn read_small(name: &str, mut chunks: Chunks) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    while let Some(chunk) = within(STALL_TIMEOUT, name, chunks.try_next()).await? {
        if (bytes.len() + chunk.len()) as u64 > Manifest::BYTES_MAX {
            return Err(Error::TooLarge(name.to_owned()));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

impl File {
    /// Receives this file. `path` appears only once it is complete and verified. Run one call per path at a time.
    ///
    /// **Cancel safety:** removes the partial file.
    pub async fn save(&self, mut chunks: Chunks, path: &Path) -> Result<(), Error> {
        require_space(path.parent().unwrap_or(path), self.bytes)?;
        let partial = Partial(path.with_added_extension(PARTIAL));
        // Created on this thread, so that it cannot appear after a cancellation.
        let output = std::fs::File::create(&partial.0).map_err(Error::io("write", path))?;
        let mut output = tokio::fs::File::from_std(output);
        let mut check = Check::new(self);
        while let Some(chunk) = within(STALL_TIMEOUT, &self.name, chunks.try_next()).await? {
            check.update(&chunk)?;
            output.write_all(&chunk).await.map_err(Error::io("write", path))?;
        }
        check.finish()?;
        output.flush().await.map_err(Error::io("write", path))?;
        output.sync_all().await.map_err(Error::io("write", path))?;
        std::fs::rename(&partial.0, path).map_err(Error::io("write", path))
    }
}

pub(crate) async fn open(source: &impl Source, name: &str, round: usize) -> Result<Chunks, Error> {
    within(RESPONSE_TIMEOUT, name, source.fetch(name, round)).await
}

pub(crate) fn require_space(dir: &Path, bytes: u64) -> Result<(), Error> {
    let free_mib = os::free_bytes(dir).map_err(Error::io("measure the free space in", dir))? >> 20;
    let needed_mib = bytes.div_ceil(1 << 20) + RESERVE_MIB;
    if free_mib < needed_mib { Err(Error::NoSpace { dir: dir.to_owned(), needed_mib, free_mib }) } else { Ok(()) }
}

async fn within<T>(limit: Duration, name: &str, step: impl Future<Output = io::Result<T>>) -> Result<T, Error> {
    let result = tokio::time::timeout(limit, step).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    result.map_err(|cause| Error::Download { name: name.to_owned(), cause })
}

struct Partial(PathBuf);

impl Drop for Partial {
    fn drop(&mut self) {
        // A complete download has been renamed.
        let _ = std::fs::remove_file(&self.0);
    }
}
