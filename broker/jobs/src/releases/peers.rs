//! How brokers list and read each other's releases, through the peer listener.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, SeekFrom};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt as _, stream};
use selvedge_cluster::{Cluster, transfer_time};
use selvedge_domain::rows::Broker;
use selvedge_proto::relay::admin_client::AdminClient;
use selvedge_proto::relay::{BrokerUpdate, BrokerUpdateRequest, HeldRelease, ReleaseChunkRequest, ReleasesRequest};
use selvedge_update::{Chunks, Keys, Manifest, Version};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};
use tokio::time::timeout;

use super::folder;
use super::origin::{Error, Origin};
use crate::{JobsContext, Site};

/// Only the newest releases of a folder are listed, because each is verified for every request.
const LISTED_MAX: usize = 16;
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
const CHUNK_BYTES: u64 = 512 * 1_024;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);

/// A release whose manifest is on a broker.
pub struct Release {
    /// Its version.
    pub version: Version,
    /// Set if it verifies on no broker.
    pub error: Option<String>,
}

/// Another broker.
#[derive(Clone)]
pub(crate) struct Peer {
    cluster: Cluster,
    pub node: u64,
    pub name: String,
}

/// The releases on all brokers that answer, newest first.
pub async fn releases(context: &JobsContext) -> Vec<Release> {
    let mut held = held_releases(&context.site).await;
    held.extend(releases_of_others(context).await.into_iter().flat_map(|(_, releases)| releases));
    held.sort_by_key(|release| release.error.is_none());
    let errors: BTreeMap<Version, _> =
        held.into_iter().filter_map(|release| Some((release.version.parse().ok()?, release.error))).collect();
    errors.into_iter().rev().map(|(version, error)| Release { version, error }).collect()
}

/// The releases on this broker, those in the operator's folder first.
pub async fn held_releases(site: &Site) -> Vec<HeldRelease> {
    let keys = Keys::installed().map_err(Error::Keys);
    let mut held = Vec::new();
    for path in [&site.packages, &site.release_cache] {
        let origin = Origin::Folder(path.clone());
        let names = folder::names(path).await;
        let versions: BTreeSet<_> = names.iter().filter_map(|name| Manifest::version_of(name)).collect();
        for version in versions.into_iter().rev().take(LISTED_MAX) {
            let error = match &keys {
                Ok(keys) => origin.manifest(keys, &version).await.err().map(|error| error.to_string()),
                Err(error) => Some(error.to_string()),
            };
            held.push(HeldRelease { version: version.to_string(), error, is_copy: *path != site.packages });
        }
    }
    held
}

/// Reads part of a file for another broker; nothing at its end.
pub async fn read_chunk(site: &Site, request: &ReleaseChunkRequest) -> io::Result<Vec<u8>> {
    let mut file = site.open(&request.name).await?.file;
    file.seek(SeekFrom::Start(request.offset)).await?;
    let mut chunk = Vec::new();
    file.take(CHUNK_BYTES).read_to_end(&mut chunk).await?;
    Ok(chunk)
}

pub(crate) async fn releases_of_others(context: &JobsContext) -> Vec<(Peer, Vec<HeldRelease>)> {
    let ask = |peer: Peer| async move {
        let mut client = AdminClient::new(peer.cluster.channel(peer.node));
        let reply = timeout(ASK_TIMEOUT, client.releases(ReleasesRequest {})).await.ok()?.ok()?;
        Some((peer, reply.into_inner().releases))
    };
    join_all(Peer::all(&context.cluster).into_iter().map(ask)).await.into_iter().flatten().collect()
}

impl Peer {
    pub(crate) fn all(cluster: &Cluster) -> Vec<Self> {
        let state = cluster.state();
        let others = state.rows::<Broker>().filter(|row| !row.removed && row.node != cluster.node());
        others.map(|row| Self { cluster: cluster.clone(), node: row.node, name: row.name }).collect()
    }

    /// None if the broker is down.
    pub(crate) async fn update(&self) -> Option<BrokerUpdate> {
        let mut client = AdminClient::new(self.cluster.channel(self.node));
        Some(timeout(ASK_TIMEOUT, client.update(BrokerUpdateRequest {})).await.ok()?.ok()?.into_inner())
    }

    pub(crate) async fn open(&self, name: &str) -> io::Result<Chunks> {
        let first = self.clone().chunk(name.to_owned(), 0).await?;
        let peer = self.clone();
        let name = name.to_owned();
        let rest = stream::try_unfold(first.len() as u64, move |offset| {
            let chunk = peer.clone().chunk(name.clone(), offset);
            async move {
                let chunk = chunk.await?;
                let next = offset + chunk.len() as u64;
                io::Result::Ok((next > offset).then_some((chunk, next)))
            }
        });
        Ok(stream::iter([Ok(first)]).chain(rest).boxed())
    }

    async fn chunk(self, name: String, offset: u64) -> io::Result<Bytes> {
        let mut client = AdminClient::new(self.cluster.bulk_channel(self.node));
        match timeout(
            CHUNK_TIMEOUT + transfer_time(CHUNK_BYTES as usize),
            client.release_chunk(ReleaseChunkRequest { name, offset }),
        )
        .await?
        {
            Ok(reply) => Ok(reply.into_inner().data.into()),
            Err(status) if status.code() == tonic::Code::NotFound => {
                Err(io::Error::new(io::ErrorKind::NotFound, status.message()))
            }
            Err(status) => Err(io::Error::other(status.message())),
        }
    }
}
