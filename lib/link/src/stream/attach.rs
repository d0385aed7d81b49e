//! Opens a control stream.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use selvedge_proto::control::control_client::ControlClient;
use selvedge_proto::control::{Broker, FromBroker, FromEnd, Hello, from_broker, from_end};
use selvedge_proto::outbound::Connected;
use selvedge_proto::tls;
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};
use tracing::warn;

use super::error::rejected;
use super::{Error, Inbound, Link, OUTBOX, micros};
use crate::clock;
use crate::end::{End, PROTOCOL};
use crate::roaming::Route;

const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

impl Link {
    /// Connects, attaches and exchanges `Hello`.
    pub(crate) async fn attach(
        end: &Arc<End>,
        broker: Broker,
        tickets_wanted: usize,
    ) -> Result<(Arc<Self>, Inbound), Error> {
        let own_authority = end.authority();
        let Connected { stream: (stream, rtt), way, next } = end.connect(&broker).await?;
        let authority = tls::peer_of(stream.get_ref().1)?.authority;
        let route = Route::to(next);
        let (outbox, messages) = mpsc::channel(OUTBOX);
        let way = if way.is_direct() { String::new() } else { way.to_string() };
        let local_port = stream.get_ref().0.local_addr().map_err(Error::Handshake)?.port().into();
        let hello = Hello { way: way.clone(), local_port, ..end.hello() };
        let shown_checkpoint = hello.checkpoint.clone();
        let reported_update = Mutex::new(hello.update.clone());
        let hello = FromEnd { message: Some(from_end::Message::Hello(hello)) };
        outbox.try_send(hello).map_err(|_| Error::Closed)?;
        let attach = async {
            let mut client = open_http2(stream).await?;
            let attached = client.attach(ReceiverStream::new(messages)).await;
            let mut inbound =
                attached.map_err(|status| rejected(end, status.message()).unwrap_or(status.into()))?.into_inner();
            let first = inbound.message().await?.ok_or(Error::Closed)?;
            let hello = check_hello(first, &broker)?;
            if end.is_ahead_of(hello.position.as_ref()) {
                return Err(Error::Behind);
            }
            Ok::<_, Error>((Inbound { messages: inbound, _client: client }, hello))
        };
        let (inbound, hello) = timeout(HELLO_TIMEOUT, attach).await.map_err(|_| Error::Silent)??;
        let link = Self {
            fence: end.fence(broker.node),
            authority,
            own_authority,
            way,
            is_replaced: AtomicBool::new(false),
            started_ms: clock::boot_ms().checked_signed_diff(hello.uptime_ms).unwrap_or(i64::MIN),
            route,
            update_offer: Mutex::default(),
            reported_update,
            shown_checkpoint,
            is_in_doubt: AtomicBool::new(false),
            is_lease_ending: AtomicBool::new(false),
            lacks_quorum: AtomicBool::new(false),
            offline_ms: AtomicU64::new(0),
            broker,
            outbox,
            closed: CancellationToken::new(),
            draining: AtomicBool::new(false),
            rtt_us: AtomicU64::new(micros(rtt)),
            rest_ms: AtomicU32::new(0),
            tickets: Mutex::new(VecDeque::new()),
            tickets_came: Notify::new(),
            tickets_wanted,
            tickets_asked: AtomicU32::new(0),
            next_request: AtomicU64::new(1),
            pending: Mutex::new(Some(BTreeMap::new())),
            renewal: Mutex::new(None),
        };
        if end.is_compromised(authority) {
            return Err(Error::Closed);
        }
        Ok((Arc::new(link), inbound))
    }
}

pub(crate) async fn open_http2(stream: TlsStream<TcpStream>) -> Result<ControlClient<Channel>, Error> {
    let stream = Mutex::new(Some(TokioIo::new(stream)));
    let once = tower::service_fn(move |_| {
        let stream = stream.lock().take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected));
        async move { stream }
    });
    // The host name is not used: the TLS layer below has already verified the broker.
    let channel = Endpoint::from_static("http://broker").tcp_nodelay(true).connect_with_connector(once).await?;
    Ok(ControlClient::new(channel))
}

/// Checks the broker's first message.
fn check_hello(first: FromBroker, broker: &Broker) -> Result<Hello, Error> {
    match first.message {
        Some(from_broker::Message::Hello(hello)) => {
            if hello.protocol_max < PROTOCOL.0 || hello.protocol_min > PROTOCOL.1 {
                return Err(Error::Upgrade { min: hello.protocol_min, max: hello.protocol_max });
            }
            if hello.node != broker.node {
                warn!(expected = broker.node, found = hello.node, "rejected broker: unexpected node ID");
                return Err(Error::Protocol("`Hello` from another node"));
            }
            Ok(hello)
        }
        Some(from_broker::Message::Upgrade(upgrade)) => {
            Err(Error::Upgrade { min: upgrade.protocol_min, max: upgrade.protocol_max })
        }
        _ => Err(Error::Protocol("the first message is not `Hello`")),
    }
}
