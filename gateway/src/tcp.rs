//! TCP connections of workloads. One to a private application is accepted once that has answered. One to the internet is accepted
//! first, because its server name comes afterwards. Each is reset unless it ends cleanly.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_link::copy::{self, Counts, Ended, Limits};
use selvedge_link::dial;
use selvedge_types::name::is_private;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Gateway;
use super::fallback::Server;
use super::handshake::{Handshakes, Syn};
use super::sockets::{self, Flow};
use selvedge_session::server_name;

/// Time limit for a workload to complete its handshake once the application has answered.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The connections whose SYN has come, and that are not accepted yet. Those whose application has answered wait for their socket.
#[derive(Default)]
pub(super) struct Held(Mutex<HashMap<Flow, Option<oneshot::Sender<TcpStream>>>>);

/// Carries connections that are accepted. When the future is dropped, they are reset.
pub(super) async fn serve(gateway: Arc<Gateway>, listener: TcpListener) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, flow) = sockets::accept(&listener).await;
        while connections.try_join_next().is_some() {}
        dial::reset_on_close(&stream);
        let waiting = gateway.held.0.lock().get_mut(&flow).and_then(Option::take);
        if let Some(waiting) = waiting {
            // If it has just timed out, the connection is reset.
            let _ = waiting.send(stream);
        } else if let Some(place) = gateway.connections.take(flow.from.ip()) {
            let gateway = gateway.clone();
            connections.spawn(async move {
                carry_accepted(&gateway, stream, flow).await;
                drop(place);
            });
        }
    }
}

/// The same for connections whose SYN is held.
pub(super) async fn serve_held(gateway: Arc<Gateway>, handshakes: Arc<Handshakes>) {
    let mut connections = JoinSet::new();
    loop {
        for syn in handshakes.next().await {
            while connections.try_join_next().is_some() {}
            let mut held = gateway.held.0.lock();
            match held.get(&syn.flow) {
                // The workload has missed the answer.
                Some(Some(_)) => handshakes.accept(&syn),
                Some(None) => {}
                None => match gateway.connections.take(syn.flow.from.ip()) {
                    Some(place) => {
                        held.insert(syn.flow, None);
                        let (gateway, handshakes) = (gateway.clone(), handshakes.clone());
                        connections.spawn(async move {
                            carry_held(&gateway, &handshakes, syn).await;
                            drop(place);
                        });
                    }
                    None => handshakes.refuse(&syn),
                },
            }
        }
    }
}

async fn carry_held(gateway: &Gateway, handshakes: &Handshakes, syn: Syn) -> Option<()> {
    let flow = syn.flow;
    let joining = async {
        let Some(far) = gateway.server(flow, "").await else {
            handshakes.refuse(&syn);
            return None;
        };
        let (waiting, accepted) = oneshot::channel();
        gateway.held.0.lock().insert(flow, Some(waiting));
        handshakes.accept(&syn);
        Some((far, timeout(HANDSHAKE_TIMEOUT, accepted).await.ok()?.ok()?))
    };
    // Boxed, so that an open connection does not keep the memory that opening it took.
    let joined = Box::pin(joining).await;
    gateway.held.0.lock().remove(&flow);
    let (far, stream) = joined?;
    carry(gateway, stream, Vec::new(), far).await
}

async fn carry_accepted(gateway: &Gateway, mut stream: TcpStream, flow: Flow) -> Option<()> {
    let (first, name) = match gateway.names.is_in_pool(flow.to.ip()) || is_private(flow.to.ip()) {
        true => Default::default(),
        false => server_name::read(&mut stream, flow.to.port()).await,
    };
    let far = Box::pin(gateway.server(flow, &name)).await?;
    carry(gateway, stream, first, far).await
}

/// `first` has been read from the workload already.
async fn carry(gateway: &Gateway, mut stream: TcpStream, first: Vec<u8>, far: Server) -> Option<()> {
    dial::prepare(&stream).ok()?;
    let (reader, writer) = stream.split();
    let mut workload = tokio::io::join(first.as_slice().chain(reader), writer);
    let ended = match far {
        Server::Session(mut tunnel) => {
            copy::pump(&mut *tunnel, &mut workload, &Counts::default(), Limits::default()).await
        }
        Server::Direct(mut permit, to, mut server) => {
            let ended = tokio::select! {
                ended = copy::pump(&mut server, &mut workload, &permit.counts, permit.limits()) => ended,
                () = gateway.disallowed(to) => Ended::Disallowed,
            };
            if matches!(ended, Ended::Clean) {
                dial::close_in_order(&server);
            }
            permit.code = ended.code();
            ended
        }
    };
    matches!(ended, Ended::Clean).then(|| dial::close_in_order(&stream))
}
