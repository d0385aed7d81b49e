//! The places from which a broker can get the files of a release. None of them is trusted.

use std::path::PathBuf;
use std::{fmt, io};

use futures::StreamExt as _;
use selvedge_update::{Chunks, Keys, Manifest, Version, read_small};
use tokio_util::io::ReaderStream;

use super::folder;
use super::peers::{self, Peer};
use super::source_url::SourceUrl;
use crate::JobsContext;

/// Why a release, or one of its files, is not available.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum Error {
    #[error(
        "no signed release {0} was found: copy its packages, manifest and signature to `/srv/selvedge` \
         (`web.packages`) on any broker, or give the URL of their folder with `--from`"
    )]
    NotFound(Version),
    #[error("release {0} has a manifest, but none of its packages was found: copy them to the same folder")]
    NoPackages(Version),
    #[error("the source URL must start with `https://` or `http://`, and have no user name, password or query")]
    InvalidUrl,
    #[error("this broker cannot verify releases: {0}")]
    Keys(selvedge_update::Error),
    #[error("cannot get `{name}` from {origin}: {cause}")]
    Fetch { name: String, origin: String, cause: io::Error },
    #[error("cannot use the release from {origin}: {cause}")]
    Rejected { origin: String, cause: Box<selvedge_update::Error> },
    #[error("cannot store the release: {0}")]
    Store(#[from] io::Error),
    #[error("the data disk has too little free space for `{0}`")]
    DiskFull(String),
    #[error("`{0}` exceeds the size limit for copies of releases: use fewer different targets")]
    CacheFull(String),
}

pub(crate) enum Origin {
    Folder(PathBuf),
    Broker(Peer),
    Url(SourceUrl),
}

/// A verified manifest, with the bytes that machines need to verify it again.
pub(crate) struct Signed {
    pub manifest: Manifest,
    pub json: Vec<u8>,
    pub signature: Vec<u8>,
}

/// Checks that a release's signed manifest, and at least one package, are on a broker or at the source URL.
pub async fn check_release(context: &JobsContext, version: &Version, source: Option<&str>) -> Result<(), Error> {
    let origins = origins(context, version, source).await?;
    let keys = Keys::installed().map_err(Error::Keys)?;
    let signed = find_manifest(&origins, &keys, version).await?;
    require_package(&origins, &signed.manifest).await
}

pub(crate) async fn require_package(origins: &[Origin], manifest: &Manifest) -> Result<(), Error> {
    let packages: Vec<_> = manifest.files.iter().filter_map(|file| folder::Package::parse(&file.name)).collect();
    let mut failure = Error::NoPackages(manifest.version.clone());
    for origin in origins {
        for package in &packages {
            let Err(error) = origin.open(&package.name).await else { return Ok(()) };
            if !error.is_missing(&package.name) {
                failure = error;
                break;
            }
        }
    }
    Err(failure)
}

/// Where to look for a release. Operators' folders come before copies, so that a release that is signed again spreads.
pub(crate) async fn origins(
    context: &JobsContext,
    version: &Version,
    source: Option<&str>,
) -> Result<Vec<Origin>, Error> {
    let url = source.map(|url| SourceUrl::new(url, version, context.providers.proxy_names())).transpose()?;
    let wanted = version.to_string();
    let mut originals = vec![Origin::Folder(context.site.packages.clone())];
    let mut copies = vec![Origin::Folder(context.site.release_cache.clone())];
    for (peer, releases) in peers::releases_of_others(context).await {
        match releases.iter().find(|release| release.version == wanted) {
            Some(release) if release.is_copy => copies.push(Origin::Broker(peer)),
            Some(_) => originals.push(Origin::Broker(peer)),
            None => {}
        }
    }
    Ok(originals.into_iter().chain(copies).chain(url.map(Origin::Url)).collect())
}

/// Returns the first manifest that verifies, or else the first error.
pub(crate) async fn find_manifest(origins: &[Origin], keys: &Keys, version: &Version) -> Result<Signed, Error> {
    let mut failure = None;
    for origin in origins {
        match origin.manifest(keys, version).await {
            Ok(signed) => return Ok(signed),
            // The URL was given for this release, so its absence there is worth reporting.
            Err(error) if error.is_missing(&Manifest::name(version)) && !matches!(origin, Origin::Url(_)) => {}
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    Err(failure.unwrap_or_else(|| Error::NotFound(version.clone())))
}

impl Error {
    /// Returns true if an origin has answered that it lacks this file.
    pub(crate) fn is_missing(&self, file: &str) -> bool {
        matches!(self, Self::Fetch { name, cause, .. } if name == file && cause.kind() == io::ErrorKind::NotFound)
    }
}

impl Origin {
    pub(crate) async fn manifest(&self, keys: &Keys, version: &Version) -> Result<Signed, Error> {
        let json = self.read(&Manifest::name(version)).await?;
        let signature = self.read(&Manifest::signature_name(version)).await?;
        let manifest = Manifest::verify(&json, &signature, keys, version).map_err(|cause| self.rejected(cause))?;
        Ok(Signed { manifest, json, signature })
    }

    /// Starts reading a file, which the caller must verify.
    pub(crate) async fn open(&self, name: &str) -> Result<Chunks, Error> {
        let opened = match self {
            Self::Folder(path) => {
                folder::open(path, name).await.map(|it| ReaderStream::with_capacity(it.file, CHUNK_BYTES).boxed())
            }
            Self::Broker(peer) => peer.open(name).await,
            Self::Url(url) => url.open(name).await,
        };
        opened.map_err(|cause| Error::Fetch { name: name.to_owned(), origin: self.to_string(), cause })
    }

    pub(crate) fn rejected(&self, cause: selvedge_update::Error) -> Error {
        Error::Rejected { origin: self.to_string(), cause: Box::new(cause) }
    }

    async fn read(&self, name: &str) -> Result<Vec<u8>, Error> {
        let chunks = self.open(name).await?;
        read_small(name, chunks).await.map_err(|cause| self.rejected(cause))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(path) => write!(f, "`{}`", path.display()),
            Self::Broker(peer) => write!(f, "broker `{}`", peer.name),
            Self::Url(url) => write!(f, "`{}`", url.folder),
        }
    }
}

/// Files are read in pieces of this size.
pub const CHUNK_BYTES: usize = 64 * 1_024;
