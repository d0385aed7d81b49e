//! Delivery to log receivers.
//!
//! Each broker sends its own streams, earlier boots first, and only while it holds a freshness lease. [`delivery`] reads
//! the streams and moves the cursors; each protocol has a file with its [`Transport`]. After a broken connection, all
//! unacknowledged records are sent again, byte-identical.

mod delivery;
mod dial;
mod guard;
mod headers;
mod hec;
mod http;
mod https;
pub(crate) mod kafka;
mod orphans;
mod outage;
mod rejected;
mod resend;
mod s3;
mod seals;
mod status;
mod stream;
mod syslog;
#[cfg(test)]
mod tests;
mod tls_name;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::StatusCode;
use selvedge_broker_core::secrets::{Field, Secrets};
use selvedge_cluster::Cluster;
use selvedge_domain::rows::{Cluster as ClusterRow, Receiver};
use selvedge_domain::spec::{self, Protocol};
use selvedge_domain::state::Table;
use selvedge_domain::{Id, State};
use selvedge_proto::jobs::{self, Job};
use selvedge_storage::audit::StreamId;
use selvedge_types::Backoff;
use tokio_util::sync::{CancellationToken, DropGuard};
use zeroize::Zeroizing;

use super::encode::{Encoder, Message};
use super::journal::{ExportGap, Log, Record};
use super::metrics;
use delivery::Delivery;
use dial::Dialer;
pub use orphans::{LOST_AFTER, Orphans};
use rejected::Rejected;
pub use seals::Sealer;
pub use status::Delivered;
use status::Deliveries;
use stream::Gap;
pub(super) use stream::cursor;

/// Shortest and longest pause between attempts to reach a receiver.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(15);
/// How often the receivers' backlog is measured.
const BACKLOG_INTERVAL: Duration = Duration::from_secs(1);
/// Pause before re-reading the receivers after a change: the state may change hundreds of times per second.
const CHANGES_PAUSE: Duration = Duration::from_millis(100);

/// Sends batches to a receiver over one connection, and learns which of them arrived.
trait Transport: Send {
    /// Sends messages, at least one, as a batch.
    ///
    /// **Errors:** [`Error::Rejected`] or [`Error::RejectedAfter`] if the receiver will never accept this batch;
    /// [`Error::Status`] if it may later. Any other error ends the connection.
    fn send(&mut self, batch: &[Message]) -> impl Future<Output = Result<(), Error>> + Send;

    /// Returns how many more batches the receiver has acknowledged, in the order in which they were sent. Called once a
    /// second.
    fn acknowledged(&mut self) -> impl Future<Output = Result<usize, Error>> + Send;

    /// Waits until the connection ends without having been used. **Cancel safety:** safe.
    fn closed(&mut self) -> impl Future<Output = Error> + Send {
        std::future::pending()
    }
}

/// A connection over any protocol.
enum Connected {
    Syslog(syslog::Syslog),
    Hec(hec::Hec),
    Https(https::Https),
    Kafka(kafka::Kafka),
    S3(s3::S3),
}

macro_rules! each {
    ($self:ident, $transport:ident => $call:expr) => {
        match $self {
            Self::Syslog($transport) => $call,
            Self::Hec($transport) => $call,
            Self::Https($transport) => $call,
            Self::Kafka($transport) => $call,
            Self::S3($transport) => $call,
        }
    };
}

impl Transport for Connected {
    async fn send(&mut self, batch: &[Message]) -> Result<(), Error> {
        each!(self, transport => transport.send(batch).await)
    }

    async fn acknowledged(&mut self) -> Result<usize, Error> {
        each!(self, transport => transport.acknowledged().await)
    }

    async fn closed(&mut self) -> Error {
        each!(self, transport => transport.closed().await)
    }
}

/// Runs one delivery task per configured receiver.
pub struct Exporter {
    cluster: Cluster,
    log: Log,
    secrets: Arc<Secrets>,
    /// None if this broker's lines are not sealed.
    sealer: Option<Sealer>,
    host: String,
    deliveries: Deliveries,
    rejected: Rejected,
    /// Receivers whose rejected records are being resent.
    resending: Mutex<BTreeSet<Id>>,
    /// None on a broker without copies of others' journals.
    orphans: Option<Orphans>,
    /// Gaps already reported: receiver, stream and first missing record.
    told: Mutex<BTreeSet<(Id, StreamId, u64)>>,
    /// The record of the current loss of the quorum.
    outage: Mutex<Option<Arc<selvedge_storage::audit::Record>>>,
}

impl Exporter {
    /// What this broker signs with.
    pub fn sealer(&self) -> Option<&Sealer> {
        self.sealer.as_ref()
    }

    /// Creates an exporter of this broker's own streams; `host` is the hostname in the messages.
    pub fn new(
        cluster: Cluster,
        log: Log,
        secrets: Arc<Secrets>,
        sealer: Option<Sealer>,
        orphans: Option<Orphans>,
        host: String,
    ) -> Arc<Self> {
        Arc::new(Self {
            rejected: Rejected::new(log.journal().root()),
            resending: Mutex::default(),
            cluster,
            log,
            secrets,
            sealer,
            orphans,
            host,
            deliveries: Deliveries::default(),
            told: Mutex::default(),
            outage: Mutex::default(),
        })
    }

    /// Delivers until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let exporter = self;
        let mut states = exporter.cluster.subscribe();
        let mut running: BTreeMap<Id, (Wanted, DropGuard)> = BTreeMap::new();
        let mut look = tokio::time::interval(BACKLOG_INTERVAL);
        loop {
            let wanted = Wanted::all(&states.borrow_and_update());
            running.retain(|id, (one, _)| wanted.get(id) == Some(one));
            exporter.deliveries.keep(|id| wanted.contains_key(id));
            for (id, one) in wanted {
                running.entry(id).or_insert_with(|| {
                    let token = stop.child_token();
                    let state = (exporter.clone(), one.receiver.clone(), token.clone());
                    let deliver = |(exporter, receiver, token): (Arc<Self>, _, _)| exporter.deliver(receiver, token);
                    jobs::start(Job::restarting("audit-delivery", state, deliver).ending_itself());
                    (one, token.drop_guard())
                });
            }
            tokio::select! {
                () = stop.cancelled() => return,
                changed = states.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    tokio::time::sleep(CHANGES_PAUSE).await;
                }
                _ = look.tick() => ::metrics::gauge!(metrics::BACKLOG_RECORDS).set(exporter.backlog() as f64),
            }
        }
    }

    /// Number of records that the slowest receiver has not acknowledged.
    fn backlog(&self) -> u64 {
        let state = self.cluster.state();
        state.rows::<Receiver>().map(|receiver| self.waiting(&state, receiver.id())).max().unwrap_or_default()
    }

    /// Number of records that a receiver has not acknowledged.
    pub fn waiting(&self, state: &State, receiver: Id) -> u64 {
        let ends = self.log.journal().ends();
        ends.into_iter().map(|(stream, end)| (end + 1).saturating_sub(cursor(state, receiver, stream))).sum()
    }

    /// Time of the oldest record that a receiver has not acknowledged: cluster time in milliseconds. Reads the journal.
    pub fn waiting_since_ms(&self, state: &State, receiver: Id) -> Option<u64> {
        let journal = self.log.journal();
        let oldest = |(stream, end)| {
            let next = cursor(state, receiver, stream);
            (next <= end).then(|| journal.reader_of_kept(stream, next).ok()?.read_next().ok()?)?
        };
        journal.ends().into_iter().filter_map(oldest).map(|record| record.time_ms).min()
    }

    /// What this broker knows about the delivery to a receiver.
    pub fn delivered(&self, receiver: Id) -> Delivered {
        self.deliveries.of(receiver)
    }

    async fn deliver(self: Arc<Self>, receiver: Receiver, stop: CancellationToken) {
        let work = async {
            let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
            let mut sent_outage = None;
            loop {
                if !self.cluster.lease().open() {
                    Box::pin(self.send_outage(&receiver, &mut sent_outage)).await;
                    tokio::time::sleep(RETRY_MIN).await;
                    continue;
                }
                let error = self.connection(&receiver).await.err().unwrap_or(Error::Closed);
                ::metrics::counter!(metrics::CONNECTION_FAILURES).increment(1);
                tracing::info!(
                    receiver = receiver.name,
                    error = error.text(),
                    "cannot deliver to the log receiver; retrying"
                );
                let now_ms = self.cluster.now_ms();
                self.deliveries.update(receiver.id(), |delivered| {
                    // It worked until now.
                    if delivered.error.is_none() {
                        backoff.reset();
                    }
                    delivered.connected_ms = None;
                    delivered.error = Some((error.text(), now_ms));
                });
                tokio::time::sleep(backoff.fail_with_jitter(rand::random())).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = work => {}
        }
    }

    /// Delivers over one connection until it fails.
    async fn connection(&self, receiver: &Receiver) -> Result<(), Error> {
        let encoder = self.encoder(&receiver.spec())?;
        let connected = self.connect(receiver).await?;
        let now_ms = self.cluster.now_ms();
        self.deliveries.update(receiver.id(), |delivered| delivered.connected_ms = Some(now_ms));
        Delivery::new(self, receiver, &encoder, connected).run().await
    }

    fn sender(&self) -> https::Sender {
        https::Sender { host: self.host.clone(), log: self.log.clone() }
    }

    fn encoder(&self, receiver: &spec::Receiver) -> Result<Encoder, Error> {
        Ok(Encoder::new(receiver, &self.host, &pseudonym_key(&self.cluster.state()))?)
    }

    /// Connects to a receiver over its protocol.
    async fn connect(&self, receiver: &Receiver) -> Result<Connected, Error> {
        let (state, spec) = (self.cluster.state(), receiver.spec());
        let secret = |field| self.secret(&state, receiver, field);
        let dialer = Dialer::new(&spec, secret("tls_key")?.as_deref().map(String::as_str))?;
        let token = secret("token")?;
        let token = token.as_deref().map(String::as_str);
        let password = secret("password")?;
        let headers = headers::build(&spec, token, password.as_deref().map(String::as_str))?;
        Ok(match spec.protocol() {
            Protocol::Syslog => Connected::Syslog(syslog::Syslog::connect(&spec, &dialer, &self.host).await?),
            Protocol::Hec => Connected::Hec(hec::Hec::connect(&spec, &dialer, token, &self.host, headers).await?),
            Protocol::Https | Protocol::Datadog | Protocol::Elasticsearch | Protocol::Otlp => {
                Connected::Https(https::Https::connect(&spec, &dialer, token, password, self.sender(), headers).await?)
            }
            Protocol::S3 => Connected::S3(s3::S3::connect(&spec, &dialer, password).await?),
            Protocol::Kafka => Connected::Kafka(kafka::Kafka::connect(&spec, &dialer, password).await?),
        })
    }

    /// Reports, once, records that a receiver will never get: in the log, and in the journal that all receivers read.
    fn tell(&self, receiver: &Receiver, gap: &Gap) {
        if !self.told.lock().insert((receiver.id(), gap.stream, gap.from)) {
            return;
        }
        let why = gap.why;
        tracing::warn!(receiver = receiver.name, stream = %gap.stream, from = gap.from, upto = gap.upto, why,
            "some audit records will never reach a log receiver");
        self.record_gap(receiver, gap.stream.to_string(), gap.from, gap.upto, why);
    }

    fn record_gap(&self, receiver: &Receiver, stream: String, from: u64, upto: Option<u64>, why: &'static str) {
        ::metrics::counter!(metrics::GAPS, "why" => why).increment(1);
        let record = ExportGap {
            receiver: receiver.id().to_string(),
            receiver_name: receiver.name.clone(),
            stream,
            from,
            upto,
            why: why.to_owned(),
        };
        self.log.note(&Record::ExportGap(record));
    }

    /// Opens a receiver's secret; none if it has none.
    fn secret(&self, state: &State, receiver: &Receiver, field: &str) -> Result<Option<Zeroizing<String>>, Error> {
        let Some(secret) = state.secret(Table::Receiver, receiver.id(), field) else { return Ok(None) };
        let of = Field { kind: "receiver", name: &receiver.name, field };
        let opened = self.secrets.open(state, of, &secret.value)?;
        Ok(Some(Zeroizing::new(String::from_utf8_lossy(&opened).into_owned())))
    }
}

/// A receiver with everything that its delivery depends on.
#[derive(PartialEq)]
struct Wanted {
    receiver: Receiver,
    secrets: Vec<selvedge_domain::rows::Secret>,
}

impl Wanted {
    fn all(state: &State) -> BTreeMap<Id, Self> {
        let one = |receiver: Receiver| {
            let keys = selvedge_domain::rows::Secret::keys_of(Table::Receiver as u32, receiver.id());
            (receiver.id(), Self { secrets: state.rows_under(&keys).collect(), receiver })
        };
        state.rows::<Receiver>().map(one).collect()
    }
}

/// Key of the hashes that replace fields: the same on every broker, and unknown to receivers.
fn pseudonym_key(state: &State) -> Vec<u8> {
    let secret = state.cluster().map(|ClusterRow { knock_secret, .. }| knock_secret).unwrap_or_default();
    selvedge_domain::sha256(&[b"selvedge audit pseudonyms", &secret]).to_vec()
}

/// Checks the settings of a receiver as far as that is possible without connecting to it; `tls_key` is the key of its
/// client certificate.
pub fn check(
    receiver: &spec::Receiver,
    tls_key: Option<&str>,
    has_token: bool,
    has_password: bool,
) -> Result<(), String> {
    if receiver.address.contains('/') {
        return Err("`address` must be `host:port`; use `path` for the rest of a URL".to_owned());
    }
    Encoder::new(receiver, "-", &[]).map_err(|error| error.to_string())?;
    receiver.address.split(',').try_for_each(guard::check_literal).map_err(|error| format!("`address`: {error}"))?;
    headers::check(receiver, has_token, has_password)?;
    hec::check(receiver)?;
    https::check(receiver)?;
    kafka::check(receiver)?;
    s3::check(receiver)?;
    if receiver.protocol() == Protocol::Hec && !has_token {
        return Err("`token` is required for `protocol: hec`".to_owned());
    }
    if receiver.protocol() == Protocol::Datadog && !has_token {
        return Err("`token`, the API key, is required for `protocol: datadog`".to_owned());
    }
    if has_token && !receiver.uses_tls() && !receiver.is_loopback() {
        return Err("`token` would be sent unencrypted: remove `tls: false`".to_owned());
    }
    Dialer::new(receiver, tls_key).map(drop).map_err(|error| error.text())
}

/// Why a connection to a receiver ended, or could not be made.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("connection failed: {}", selvedge_proto::cause::describe(.0))]
    Io(#[from] std::io::Error),
    #[error("TLS handshake failed: {}", selvedge_proto::cause::describe(.0))]
    Tls(#[source] std::io::Error),
    #[error("timed out")]
    Timeout,
    #[error("the receiver closed the connection")]
    Closed,
    #[error("request failed: {0}")]
    Http(String),
    /// With the receiver's explanation, if its protocol has one.
    #[error("HTTP status {0}{sep}{1}", sep = if .1.is_empty() { "" } else { ": " })]
    Status(StatusCode, String),
    #[error("no acknowledgement within {} s", .0.as_secs())]
    Unacknowledged(Duration),
    /// The receiver will never accept this batch.
    #[error("rejected: {0}")]
    Rejected(String),
    /// The receiver has taken this many messages as a batch, and none of the rest; it suspects the next one.
    #[error("rejected: {1}")]
    RejectedAfter(usize, String),
    /// The receiver rejects this message of several, and cannot confirm those before it.
    #[error("rejected: {1}")]
    RejectedAt(usize, String),
    /// The receiver has taken the batch, except this many messages. It does not say which.
    #[error("rejected {0} records: {1}")]
    RejectedSome(u64, String),
    #[error("the receiver rejects every record: {0}")]
    RejectsAll(String),
    #[error("cannot use the files in `audit-rejected`: {0}; if they are damaged, run `selvedge receiver dismiss`")]
    SetAside(#[source] std::io::Error),
    #[error("this broker's freshness lease has expired")]
    LeaseOver,
    #[error(transparent)]
    Kafka(#[from] kafka::KafkaError),
    #[error("{0}")]
    Settings(String),
    #[error(transparent)]
    Encoder(#[from] super::encode::Error),
    #[error(transparent)]
    Secret(#[from] selvedge_broker_core::secrets::Error),
    #[error(transparent)]
    Journal(#[from] selvedge_storage::Error),
}

impl Error {
    fn settings(text: &str) -> Self {
        Self::Settings(text.to_owned())
    }

    /// The error for administrators.
    fn text(&self) -> String {
        super::clipped(&self.to_string())
    }
}
