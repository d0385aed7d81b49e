//! Checks each step from an enrolled machine to its brokers.
//!
//! **Invariant:** a running service is not disturbed. Its state is only read, and no `Hello` is sent, so its control
//! streams are not replaced.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use rustls::CertificateError::{ExpiredContext, NotValidYetContext};
use selvedge_proto::control::Broker;
use selvedge_proto::hello::KnockKey;
use selvedge_proto::identity::{Anchors, Kind, SpiffeId};
use selvedge_proto::outbound::{self, Connected};
use selvedge_proto::tls::Identity;
use selvedge_proto::{cause, tls};
use selvedge_types::doctor::{Finding, Level, Report};
use selvedge_types::span;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::clock::SignedClock;
use crate::dial::{self, CONNECT_TIMEOUT, Via};
use crate::end::{decode_knock, stored_brokers};
use crate::rejection::Rejection;
use crate::state::{self, State};
use crate::stream::{Error, open_http2};
use crate::ways::Ways;

const CODE: &str = "SE0429";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Fills a packet even with jumbo frames, and stays below the edge's limit for headers.
const PADDING_BYTES: usize = 9_000;
const SMALL_BYTES: usize = 16;
/// Shorter than a broker waits for a ClientHello.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const CLOCK_OFFSET_MAX: Duration = Duration::from_secs(30);

/// In the order in which they are passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Name,
    Tcp,
    Tls,
    LargePackets,
    Clock,
    Standing,
}

impl Step {
    const ALL: [Self; 6] = [Self::Name, Self::Tcp, Self::Tls, Self::LargePackets, Self::Clock, Self::Standing];

    /// The name of the check, what passing it means, and what to do otherwise.
    fn texts(self) -> [&'static str; 3] {
        match self {
            Self::Name => ["name", "the address resolves", "check this machine's DNS servers, and the broker's record"],
            Self::Tcp => {
                ["TCP", "connected", "check that the broker runs, and that firewalls and proxies allow its port"]
            }
            Self::Tls => [
                "TLS",
                "the certificate is the cluster's",
                "check that the address leads to this cluster; if it was set up anew, enrol this machine again",
            ],
            Self::LargePackets => [
                "large packets",
                "they arrive",
                "lower this machine's MTU, or allow ICMP \"fragmentation needed\" on the path",
            ],
            Self::Clock => ["clock", "agrees with this machine's", "synchronise both clocks with NTP"],
            Self::Standing => {
                ["standing", "this identity is accepted", "ask an administrator to run `selvedge health`"]
            }
        }
    }
}

/// A step that failed, and why.
type Failure = (Step, String);

/// What an enrolled machine presents to brokers.
struct Machine<'a> {
    kind: Kind,
    anchors: Arc<Anchors>,
    identity: Identity,
    knock: KnockKey,
    clock: SignedClock,
    brokers: Vec<Broker>,
    via: &'a Via,
}

/// The steps to one broker.
struct Outcome {
    passed_until: Option<Step>,
    failures: Vec<Failure>,
}

/// Adds the findings for the machine whose state is in `dir`. A failure is an error if no broker accepts the machine.
pub async fn examine(dir: &Path, via: &Via, report: &mut Report) {
    let machine = match Machine::load(dir, via) {
        Ok(machine) => machine,
        Err(error) => {
            let next = "check the directory and its permissions, or enrol the machine";
            return report.error(CODE, "identity", cause::describe(&*error), next);
        }
    };
    report.fine(CODE, "identity", format!("`{}` is enrolled", dir.display()));
    let outcomes = join_all(machine.brokers.iter().map(|broker| machine.probe(broker))).await;
    let is_accepted = outcomes.iter().any(|it| it.passed_until == Some(Step::Standing));
    let level = if is_accepted { Level::Warning } else { Level::Error };
    for step in Step::ALL {
        let [check, fine, next] = step.texts();
        let mut passed = Vec::new();
        for (broker, outcome) in machine.brokers.iter().zip(&outcomes) {
            if let Some((_, why)) = outcome.failures.iter().find(|(failed, _)| *failed == step) {
                let message = format!("{} ({}): {why}", broker.name, dial::target(via, broker).address);
                report.findings.push(Finding { level, code: CODE, check, message, next: Some(next.to_owned()) });
            } else if outcome.passed_until >= Some(step) {
                passed.push(broker.name.as_str());
            }
        }
        if !passed.is_empty() {
            report.fine(CODE, check, format!("{}: {fine}", passed.join(", ")));
        }
    }
}

impl<'a> Machine<'a> {
    fn load(dir: &Path, via: &'a Via) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let state = State::load(dir)?;
        let mut list = stored_brokers(&state)?;
        list.brokers.retain(|broker| !broker.edge.is_empty());
        list.brokers.first().ok_or("the stored list has no broker")?;
        let clock = SignedClock::default();
        clock.hear(list.time_ms);
        Ok(Self {
            kind: state.spiffe.kind(),
            identity: state::load_identity(dir)?,
            knock: state.knock_keys.first().and_then(|key| decode_knock(key)).ok_or("the state has no knock key")?,
            anchors: Arc::new(state.anchors),
            clock,
            brokers: list.brokers,
            via,
        })
    }

    async fn probe(&self, broker: &Broker) -> Outcome {
        let address = dial::target(self.via, broker).address;
        let stream = match self.connect(broker).await {
            Ok(connected) if connected.way.websocket && loses_large_packets(address).await => {
                return Outcome { passed_until: Some(Step::Tcp), failures: vec![only_small_packets()] };
            }
            Ok(connected) => connected.stream.0,
            Err(error) => {
                let failure = explain(address, &error).await;
                let passed_until = [Step::Tcp, Step::Name].into_iter().find(|step| *step < failure.0);
                return Outcome { passed_until, failures: vec![failure] };
            }
        };
        let (passed_until, failure, headers) = match timeout(ANSWER_TIMEOUT, attach(stream)).await {
            Ok(Ok(headers)) => (Step::Standing, None, headers),
            Ok(Err(Error::Status(status))) if status.code() == tonic::Code::PermissionDenied => {
                let why = Rejection::parse(status.message()).map(|why| why.explain(self.kind));
                let why = why.unwrap_or_else(|| format!("refused: {}", status.message()));
                (Step::Clock, Some((Step::Standing, why)), status.metadata().clone())
            }
            // In TLS 1.3, a client learns only now that its certificate was refused.
            Ok(Err(error)) => {
                let why = match self.identity.validity_ms() {
                    Ok((_, end_ms)) if end_ms <= self.clock.now_ms() => {
                        "this machine's certificate has expired; its service renews it at the next start".to_owned()
                    }
                    _ => format!("the broker did not accept the connection: {error}"),
                };
                (Step::Tls, Some((Step::Standing, why)), MetadataMap::new())
            }
            Err(_) => {
                (Step::Tls, Some((Step::LargePackets, "a large request got no answer".into())), MetadataMap::new())
            }
        };
        Outcome {
            passed_until: Some(passed_until),
            failures: failure.into_iter().chain(wrong_clock(&headers)).collect(),
        }
    }

    async fn connect(&self, broker: &Broker) -> Result<Connected<(TlsStream<TcpStream>, Duration)>, Error> {
        let expected = SpiffeId::new(self.anchors.trust_domain(), Kind::Broker, &broker.node.to_string())?;
        let alpn = vec![tls::CONTROL_ALPN.to_vec(), self.knock.knock()];
        let config = tls::edge_client(&self.identity, &self.anchors, alpn, Some(expected), &self.clock.source())?;
        crate::end::connect_tls(config, broker, self.via, &Ways::default()).await
    }
}

/// Opens a control stream with a large request and no message. Returns the headers of the response.
async fn attach(stream: TlsStream<TcpStream>) -> Result<MetadataMap, Error> {
    let mut request = tonic::Request::new(futures::stream::empty());
    let padding = Vec::from_iter(std::iter::repeat_with(rand::random::<u8>).take(PADDING_BYTES));
    request.metadata_mut().insert_bin("padding-bin", MetadataValue::from_bytes(&padding));
    Ok(open_http2(stream).await?.attach(request).await?.into_parts().0)
}

/// Finds the step at which a TLS connection has failed.
async fn explain(address: &str, error: &Error) -> Failure {
    let is_about_time = matches!(
        cause::tls_error(error),
        Some(rustls::Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }))
    );
    let step = match error {
        Error::Connect(_) if matches!(timeout(CONNECT_TIMEOUT, lookup_host(address)).await, Ok(Ok(_))) => Step::Tcp,
        Error::Connect(_) => Step::Name,
        Error::Silent if answers(address, SMALL_BYTES).await => return only_small_packets(),
        // The broker may have timed out first.
        Error::Handshake(_) if loses_large_packets(address).await => return only_small_packets(),
        _ if is_about_time => Step::Clock,
        _ => Step::Tls,
    };
    (step, error.to_string())
}

fn only_small_packets() -> Failure {
    (Step::LargePackets, "a small packet is answered, but the TLS handshake is not".to_owned())
}

async fn loses_large_packets(address: &str) -> bool {
    answers(address, SMALL_BYTES).await && !answers(address, PADDING_BYTES).await
}

/// A running broker closes a connection that does not begin with TLS.
async fn answers(address: &str, bytes: usize) -> bool {
    let Ok(Connected { mut stream, .. }) = outbound::tcp(address, CONNECT_TIMEOUT).await else { return false };
    let exchange = async {
        stream.write_all(&vec![0; bytes]).await?;
        stream.read_u8().await
    };
    timeout(PROBE_TIMEOUT, exchange).await.is_ok()
}

fn wrong_clock(headers: &MetadataMap) -> Option<Failure> {
    let theirs = httpdate::parse_http_date(headers.get("date")?.to_str().ok()?).ok()?;
    let (offset, side) = match SystemTime::now().duration_since(theirs) {
        Ok(ahead) => (ahead, "ahead of"),
        Err(behind) => (behind.duration(), "behind"),
    };
    let why = format!("this machine's clock is {} {side} the broker's", span(offset.as_secs() * 1_000));
    (offset > CLOCK_OFFSET_MAX).then_some((Step::Clock, why))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::clock::unix_ms;
    use crate::testing::{Cluster, absent_broker};

    /// The checks that fail for a running connector whose only broker is at this address.
    async fn errors(edge: &str) -> Vec<&'static str> {
        tls::install_provider();
        let (dir, mut report) = (tempfile::tempdir().unwrap(), Report::default());
        let running = Cluster::new().connector(dir.path(), &absent_broker(), unix_ms() + 86_400_000);
        examine(running.dir(), &Via::from([("1".to_owned(), edge.to_owned())]), &mut report).await;
        report.findings.iter().filter(|it| it.level == Level::Error).map(|it| it.check).collect()
    }

    async fn server<F: Future<Output: Send> + Send + 'static>(
        serve: impl Fn(TcpStream) -> F + Send + 'static,
    ) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream));
            }
        });
        address
    }

    #[tokio::test]
    async fn the_step_that_fails_is_named() {
        assert_eq!(errors("no..name:1").await, ["name"]);
        assert_eq!(errors("127.0.0.1:1").await, ["TCP"]);

        let other = Cluster::new();
        let identity = other.identity(Kind::Broker, "1", unix_ms() + 86_400_000);
        let (anchors, alpn) = (Arc::new(other.anchors.clone()), vec![tls::CONTROL_ALPN.to_vec()]);
        let tls =
            TlsAcceptor::from(Arc::new(tls::edge_server(&identity, &anchors, alpn, &tls::system_time()).unwrap()));
        assert_eq!(errors(&server(move |stream| tls.accept(stream)).await).await, ["TLS"]);

        let loses_large =
            server(|mut stream| async move { while stream.read(&mut [0; 9_000]).await.unwrap() > 100 {} });
        assert_eq!(errors(&loses_large.await).await, ["large packets"]);
    }
}
