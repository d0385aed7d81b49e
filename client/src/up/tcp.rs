//! TCP connections of programs: to our name server, or to an application.

use std::sync::Arc;

use selvedge_link::copy::{self, Counts, Ended, Limits};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::stack::{self, CHUNK_BYTES, Connection};
use super::{Flow, Shared};
use crate::dns;
use crate::{Error, Report};

/// Serves a connection until it ends. `first` is the packet that began it.
pub(super) async fn serve(
    shared: &Arc<Shared>,
    flow: Flow,
    first: Vec<u8>,
    packets: mpsc::Receiver<Vec<u8>>,
) -> std::io::Result<()> {
    let (_, to) = flow;
    if shared.is_name_server(to) {
        let ((ours, theirs), broken) = (duplex(CHUNK_BYTES), CancellationToken::new());
        let driven = Connection::new(to, first).drive(&shared.device, packets, ours, &broken);
        return tokio::join!(answer_questions(shared, theirs), driven).1;
    }
    let name = shared.pool.load_full().names.find(&shared.client, to.ip()).await;
    let Some(host) = name.ok().flatten().or_else(|| shared.routed_host(to.ip())) else {
        return stack::answer(&shared.device, first, to).await;
    };
    let target = format!("{host}:{}", to.port());
    let program = shared.client.program_at(flow.0, to).await;
    let tunnel = match shared.client.open_for(program.as_deref(), &host, to.port()).await {
        Ok(tunnel) => tunnel,
        Err(error) => {
            // A port that the user may not use looks closed.
            if !matches!(error, Error::NoSuchName { .. }) {
                (shared.report)(Report::Failed { target, error });
            }
            return stack::answer(&shared.device, first, to).await;
        }
    };
    let (ours, mut theirs) = duplex(CHUNK_BYTES);
    let broken = CancellationToken::new();
    let session = async {
        let mut tunnel = tunnel;
        let limits = Limits { cut: Some(&broken), ..Limits::default() };
        let ended = copy::pump(&mut theirs, &mut tunnel, &Counts::default(), limits).await;
        if !matches!(ended, Ended::Clean) {
            debug!(%ended, "session aborted");
            broken.cancel();
        }
        drop(theirs);
        if matches!(ended, Ended::Second(_)) {
            let session = tunnel.session();
            drop(tunnel);
            let reason = shared.client.ending(session).await;
            (shared.report)(Report::Ended { target, reason });
        }
    };
    let driven = Connection::new(to, first).drive(&shared.device, packets, ours, &broken);
    tokio::join!(session, driven).1
}

async fn answer_questions(shared: &Shared, mut stream: DuplexStream) -> Option<()> {
    loop {
        let question = dns::next_question(&mut stream).await?;
        selvedge_link::dns::write(&mut stream, &shared.answer(&question, true).await?).await.ok()?;
    }
}
