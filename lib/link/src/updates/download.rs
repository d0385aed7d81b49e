//! Fetches the files of a release from the brokers' web listeners. The updater limits and verifies them.

use std::io;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use selvedge_proto::https;
use selvedge_update::{Chunks, Source};

use crate::streams::Links;

pub(super) struct Brokers(pub(super) Arc<Links>);

impl Source for Brokers {
    async fn fetch(&self, name: &str, round: usize) -> io::Result<Chunks> {
        let end = &self.0.end;
        let path = format!("/download/{name}");
        let mut refusal = None;
        let mut failure = None;
        for web in self.listeners(round) {
            match Box::pin(https::get(&web, end.anchors.pin(), &end.clock.source(), &path)).await {
                Ok(response) if response.status() == StatusCode::OK => {
                    return Ok(response.into_body().into_data_stream().map_err(io::Error::other).boxed());
                }
                Ok(response) => refusal = Some(io::Error::other(format!("`{web}` returned {}", response.status()))),
                Err(error) => failure = Some(io::Error::other(error)),
            }
        }
        // A refusal explains more than another broker that is down.
        Err(refusal.or(failure).unwrap_or_else(|| io::ErrorKind::NotConnected.into()))
    }

    fn may_restart(&self) -> bool {
        self.0.end.brokers_in_use().is_empty() || !super::offers(&self.0).iter().any(|offer| offer.only_if_idle)
    }
}

impl Brokers {
    /// The nearest connected broker comes first. Each retry starts one further, in case a broker's copy is damaged.
    fn listeners(&self, round: usize) -> Vec<String> {
        let connected = self.0.usable();
        let mut webs = self.0.end.webs();
        webs.sort_by_key(|web| connected.iter().position(|link| link.broker.web == *web).unwrap_or(usize::MAX));
        webs.iter().cycle().skip(round).take(webs.len()).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::PrivateKeyDer;
    use rustls_pki_types::pem::PemObject as _;
    use selvedge_proto::control::Broker;
    use selvedge_proto::identity::Kind;
    use selvedge_proto::tls::{self, Identity};
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::clock;
    use crate::end::End;
    use crate::state::State;
    use crate::testing::{Cluster, absent_broker};

    /// A web listener whose responses announce five bytes.
    async fn listener(cluster: &Cluster, status: u16, body: &'static str) -> Broker {
        let leaf = cluster.identity(Kind::Broker, "1", clock::unix_ms() + 3_600_000);
        let key = PrivateKeyDer::from_pem_slice(leaf.key_pem().as_bytes()).unwrap();
        let identity = Identity::new([leaf.chain().to_vec(), cluster.anchors.pin_chain(0)].concat(), key).unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(tls::web_server(&identity, &identity, false).unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let web = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(mut stream) = acceptor.accept(stream).await else { continue };
                let mut lines = BufReader::new(&mut stream).lines();
                while lines.next_line().await.is_ok_and(|line| line.is_some_and(|line| !line.is_empty())) {}
                let response = format!("HTTP/1.1 {status} -\r\ncontent-length: 5\r\n\r\n{body}");
                let _ = stream.write_all(response.as_bytes()).await;
                let _ = stream.shutdown().await;
            }
        });
        Broker { web, ..Broker::default() }
    }

    #[tokio::test]
    async fn a_download_passes_over_strangers_and_refusals_and_a_later_round_avoids_a_cut() {
        tls::install_provider();
        let cluster = Cluster::new();
        let dir = tempfile::tempdir().unwrap();
        let mut list = absent_broker();
        list.brokers = vec![
            listener(&Cluster::new(), 200, "other").await,
            listener(&cluster, 404, "error").await,
            listener(&cluster, 200, "wh").await,
            listener(&cluster, 200, "whole").await,
        ];
        let state_dir = cluster.connector(dir.path(), &list, clock::unix_ms() + 3_600_000).dir().to_owned();
        let mut state = State::load(&state_dir).unwrap();
        state.web.clone_from(&list.brokers[0].web);
        state.save(&state_dir).unwrap();
        let end = End::open(&state_dir, Default::default()).unwrap();
        let (links, supervisor) = Links::start(end, 0, None, CancellationToken::new());
        supervisor.abort();
        let source = Brokers(links);

        let cut = source.fetch("package", 0).await.unwrap();
        assert!(cut.try_collect::<Vec<_>>().await.is_err());
        let whole = source.fetch("package", 3).await.unwrap();
        assert_eq!(whole.try_collect::<Vec<_>>().await.unwrap().concat(), b"whole");
    }
}
