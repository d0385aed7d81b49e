//! The copies of the applications next to each connector, and their faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::ensure;
use socket2::{SockFilter, SockRef};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::lab::Lab;
use crate::plan::{Action, Degradation, Fault, Kind};
use crate::run::Run;

/// A filter on a TCP socket sees packets without their IPv4 header.
const IP_HEADER_BYTES: u16 = 20;

pub(crate) struct Applications {
    by_connector: BTreeMap<usize, Servers>,
    /// What each end of a short session sends after its first word.
    pub(super) payload: Vec<u8>,
}

struct Servers {
    listeners: Vec<TcpListener>,
    fault: watch::Sender<Option<Action>>,
    /// Connections that were accepted during the fault.
    hits: AtomicU64,
}

impl Applications {
    pub(crate) fn listen(lab: &Lab, faults: &[Fault]) -> anyhow::Result<Self> {
        let ports = BTreeSet::from_iter(lab.deployment.applications.iter().map(|it| it.port));
        let mut by_connector = BTreeMap::new();
        for connector in lab.deployment.of_kind(Kind::Connector) {
            let listen = |port: &u16| lab.network.listen(connector, lab.network.local(connector, *port));
            let listeners = ports.iter().map(listen).collect::<anyhow::Result<_>>()?;
            by_connector.insert(connector, Servers { listeners, fault: watch::Sender::new(None), hits: 0.into() });
        }
        let is_large = faults.iter().any(|fault| {
            matches!(
                fault.action,
                Action::DegradeApp(_) | Action::Degrade(Degradation { mtu: Some(_), is_one_way: true, .. })
            )
        });
        Ok(Self { by_connector, payload: vec![0; if is_large { 4_000 } else { 0 }] })
    }

    /// Affects new connections only. Returns the proof when the fault is healed.
    pub(crate) async fn inject(&self, connector: usize, action: Action, lasts: Duration) -> anyhow::Result<String> {
        let servers = &self.by_connector[&connector];
        let sockets = || servers.listeners.iter().map(SockRef::from);
        servers.fault.send_replace(Some(action));
        if let Action::DegradeApp(mtu) = action {
            sockets().try_for_each(|socket| socket.attach_filter(&drop_above(mtu - IP_HEADER_BYTES)))?;
        }
        tokio::time::sleep(lasts).await;
        if let Action::DegradeApp(_) = action {
            sockets().try_for_each(|socket| socket.detach_filter())?;
        }
        servers.fault.send_replace(None);
        let hits = servers.hits.swap(0, Ordering::Relaxed);
        ensure!(hits > 0, "the connector opened no connection to its applications");
        Ok(format!("{hits} connections were affected, including health checks"))
    }
}

/// Accepts connections until the run ends.
pub(super) fn start(run: &Arc<Run>) {
    for (&connector, servers) in &run.applications.by_connector {
        for (at, run) in std::iter::repeat_n(run.clone(), servers.listeners.len()).enumerate() {
            selvedge_proto::spawn(async move {
                while let Ok((stream, _)) = run.applications.by_connector[&connector].listeners[at].accept().await {
                    selvedge_proto::spawn(serve(run.clone(), connector, stream));
                }
            });
        }
    }
}

async fn serve(run: Arc<Run>, connector: usize, stream: TcpStream) -> Option<()> {
    let servers = &run.applications.by_connector[&connector];
    let fault = *servers.fault.borrow();
    servers.hits.fetch_add(fault.is_some().into(), Ordering::Relaxed);
    let healed = || async { servers.fault.subscribe().wait_for(Option::is_none).await.ok().map(drop) };
    if fault == Some(Action::FreezeApp) {
        healed().await?;
    }
    let socket = SockRef::from(&stream).try_clone().ok()?;
    let heal = async {
        healed().await?;
        // Fails unless the connection has inherited a filter.
        let _ = socket.detach_filter();
        std::future::pending().await
    };
    tokio::select! {
        served = super::sessions::serve(&run, connector, stream) => served,
        never = heal => never,
    }
}

/// A classic BPF program.
fn drop_above(bytes: u16) -> [SockFilter; 4] {
    [
        (libc::BPF_LD | libc::BPF_LEN, 0, 0),
        (libc::BPF_JMP | libc::BPF_JGT, 1, bytes.into()),
        (libc::BPF_RET, 0, u32::MAX),
        (libc::BPF_RET, 0, 0),
    ]
    .map(|(code, skip_if_true, operand)| SockFilter::new(code as u16, skip_if_true, 0, operand))
}
