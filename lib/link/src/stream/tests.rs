use std::net::SocketAddr;

use selvedge_proto::control::control_server::{Control, ControlServer};
use selvedge_proto::control::{BrokerList, Hello, LeaseAsk, LeaseLeft, Position, from_broker};
use selvedge_proto::identity::Kind;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::serve::LEASE_ASKS_MAX;
use super::*;
use crate::clock;
use crate::end::PROTOCOL;
use crate::testing::Cluster;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The remaining lease that the broker reports, and how long it takes to answer.
const LEFT_MS: u64 = 2_000;
const SLOW: Duration = Duration::from_millis(700);

/// A broker that answers slowly how much of its lease is left, and reports when it was asked.
struct SlowBroker {
    position: Position,
    asked: mpsc::Sender<u64>,
}

impl SlowBroker {
    async fn serve(self, cluster: &Cluster) -> SocketAddr {
        tls::install_provider();
        let identity = cluster.identity(Kind::Broker, "1", clock::unix_ms() + DAY_MS);
        let anchors = Arc::new(cluster.anchors.clone());
        let alpn = vec![tls::CONTROL_ALPN.to_vec()];
        let config = tls::edge_server(&identity, &anchors, alpn, &tls::system_time()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (accepted, connections) = mpsc::channel(1);
        tokio::spawn(async move {
            let acceptor = TlsAcceptor::from(Arc::new(config));
            while let Ok((stream, _)) = listener.accept().await {
                let _ = accepted.send(acceptor.accept(stream).await).await;
            }
        });
        let server = tonic::transport::Server::builder().add_service(ControlServer::new(self));
        tokio::spawn(server.serve_with_incoming(ReceiverStream::new(connections)));
        address
    }
}

#[tonic::async_trait]
impl Control for SlowBroker {
    type AttachStream = ReceiverStream<Result<FromBroker, Status>>;

    async fn attach(&self, request: Request<Streaming<FromEnd>>) -> Result<Response<Self::AttachStream>, Status> {
        let (say, said) = mpsc::channel(OUTBOX);
        let (mut heard, asked, position) = (request.into_inner(), self.asked.clone(), Some(self.position));
        let (protocol_min, protocol_max) = PROTOCOL;
        let hello = Hello { protocol_min, protocol_max, node: 1, position, ..Hello::default() };
        tokio::spawn(async move {
            let message = |message| Ok(FromBroker { message: Some(message) });
            let _ = say.send(message(from_broker::Message::Hello(hello))).await;
            while let Ok(Some(FromEnd { message: Some(question) })) = heard.message().await {
                if let from_end::Message::LeaseAsk(LeaseAsk { nonce }) = question {
                    let _ = asked.try_send(clock::boot_ms());
                    tokio::time::sleep(SLOW).await;
                    let left = LeaseLeft { nonce, left_ms: LEFT_MS, is_ending: false };
                    let _ = say.send(message(from_broker::Message::LeaseLeft(left))).await;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(said)))
    }
}

#[tokio::test]
async fn a_lease_counts_from_the_moment_of_asking_and_a_broker_that_is_behind_is_refused() {
    let (cluster, dir) = (Cluster::new(), tempfile::tempdir().unwrap());
    let (asked, mut was_asked) = mpsc::channel(LEASE_ASKS_MAX);
    let at = |seq| Position { epoch: 1, seq };
    let edge = SlowBroker { position: at(5), asked }.serve(&cluster).await.to_string();
    let broker = Broker { node: 1, host: "localhost".to_owned(), edge, ..Broker::default() };
    let list = |seq| {
        let time_ms = clock::unix_ms();
        BrokerList { position: Some(at(seq)), time_ms, brokers: vec![broker.clone()] }
    };
    let end = cluster.connector(dir.path(), &list(5), clock::unix_ms() + DAY_MS);
    let (link, inbound) = Link::attach(&end, broker.clone(), 0).await.unwrap();
    let _session = link.fence.enter();
    let serving = tokio::spawn({
        let (link, end) = (link.clone(), end.clone());
        async move { link.serve(&end, inbound, None).await }
    });
    let asked_ms = was_asked.recv().await.expect("a link with a session asks for the lease");
    timeout(10 * SLOW, link.fence.extended()).await.expect("the broker answers");
    assert!(link.fence.until_ms() <= asked_ms + LEFT_MS, "the lease includes the time that the answer took");
    link.close();
    assert!(matches!(serving.await, Ok(Error::Closed)));

    // An issuer has signed a position that this broker has not reached.
    end.take_brokers(&cluster.signed(&list(6)));
    assert!(matches!(Link::attach(&end, broker.clone(), 0).await, Err(Error::Behind)));
}
