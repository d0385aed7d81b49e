//! TCP connections of workloads. Each is accepted first, and reset unless it ends cleanly.

use std::sync::Arc;
use std::time::Duration;

use selvedge_link::copy::{self, Counts, Ended, Limits};
use selvedge_link::dial;
use selvedge_proto::frame::Transport;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::carry::Far;
use super::sockets::{self, Flow};
use super::{Gateway, server_name};

/// Time limit for connecting to a server on the internet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Carries connections. When the future is dropped, they are reset.
pub(super) async fn serve(gateway: Arc<Gateway>, listener: TcpListener) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, flow) = sockets::accept(&listener).await;
        while connections.try_join_next().is_some() {}
        dial::reset_on_close(&stream);
        if let Some(place) = gateway.connections.take(flow.from.ip()) {
            let gateway = gateway.clone();
            connections.spawn(async move {
                carry(&gateway, stream, flow).await;
                drop(place);
            });
        }
    }
}

async fn carry(gateway: &Gateway, mut stream: TcpStream, flow: Flow) -> Option<()> {
    dial::prepare(&stream).ok()?;
    let (first, name) = match gateway.names.is_in_pool(flow.to.ip()) {
        true => Default::default(),
        false => server_name::read(&mut stream, flow.to.port()).await,
    };
    // Boxed, so that an open connection does not keep the memory that opening it took.
    let far = Box::pin(gateway.far(flow, Transport::Tcp, &name)).await?;
    let (reader, writer) = stream.split();
    let mut workload = tokio::io::join(first.as_slice().chain(reader), writer);
    let ended = match far {
        Far::Session(mut tunnel) => {
            copy::pump(&mut *tunnel, &mut workload, &Counts::default(), Limits::default()).await
        }
        Far::Direct(mut permit) => {
            let (limits, address) = (permit.limits(), [flow.to]);
            let connected = limits.cut?.run_until_cancelled(dial::application(&address, CONNECT_TIMEOUT)).await?;
            let mut server = match connected {
                Ok(server) => server,
                Err(error) => {
                    permit.code = dial::application_code(&error);
                    return None;
                }
            };
            dial::reset_on_close(&server);
            let ended = tokio::select! {
                ended = copy::pump(&mut server, &mut workload, &permit.counts, limits) => ended,
                () = gateway.disallowed(flow.to) => Ended::Cut,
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
