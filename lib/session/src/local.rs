//! The socket (on Windows, the named pipe) on which the running client takes session requests from other processes of
//! the same user.
//!
//! The running client lends out its control stream: it sends `Open` and passes the answer on. The requesting process
//! opens the hop itself with the ticket it is given, so no application byte passes through the running client.
//!
//! **Shape**: one JSON object per line. Only the socket's owner is served; the directory is private to that user.
//!
//! A running client that was suspended (Ctrl-Z, `~^Z` in ssh) answers nobody. The next process takes its place: it
//! replaces the lock and the socket. Once resumed, the old client finds another socket there and steps down.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use selvedge_link::contact::Contact;
use selvedge_proto::control::{Broker, OpenRefused, Opened, QueryAnswer, RecordType, Resume};
use selvedge_proto::hello::Ticket;
use selvedge_proto::outbound::Way;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::applications::Applications;
use super::credential::{CredentialRequest, Issuance};
use super::origin::Origin;
use super::refusals::Refusal;
use super::source::{Begun, Own, Verdict, Waiting, Wish};
use super::{Error, Plea, Resolved, Status};
use crate::os::local::{self, Accepted, Listener, LockId, Stream};

/// Longest line accepted.
const LINE_BYTES_MAX: u64 = 256 * 1024;
/// Requests handled at once; others wait.
const GUESTS_MAX: usize = 256;
/// Processes connected at once; others are turned away.
const CONNECTED_MAX: usize = 4_096;
/// A running client that does not react to a connection within this time is suspended.
const REACTION_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a client checks whether another one has taken over.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for receiving a question.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for receiving an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Question {
    Open(Opening),
    /// With an encoded `Resume`.
    Resume(Opening, Vec<u8>),
    Why {
        host: String,
        port: u16,
        any_port: bool,
        plea: Option<Plea>,
    },
    Resolve {
        name: String,
    },
    /// The same, with the number of the IPv4 address.
    ResolveNumbered {
        name: String,
    },
    /// Does this host answer a ping?
    Echo {
        host: String,
        forwarded: Option<String>,
    },
    /// Which DNS records of this type does the name have?
    Query {
        name: String,
        kind: i32,
    },
    Credential(CredentialRequest),
    Status,
    Applications,
    Refusals,
    Logo,
    /// Use this login grant (base64) from now on; none logs out.
    Adopt {
        grant: Option<String>,
    },
    /// Why did this session end? Answered once a broker has said so.
    Ending {
        session: String,
    },
    /// How is the contact to this broker? Answered after each change, and every second.
    Contact {
        node: u64,
    },
}

#[derive(Serialize, Deserialize)]
struct Opening {
    host: String,
    port: u16,
    transport: u32,
    traceparent: String,
    initiator: String,
    avoid: Option<u64>,
    program: Option<String>,
    forwarded: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exit: Option<(String, Option<std::net::IpAddr>)>,
    resumable: bool,
    /// Always true: a running client of 0.5.0 asks for offline access only then.
    may_be_offline: bool,
    /// Always true: a running client of 0.5.0 sends [`Reply::Overloaded`] only then.
    backs_off: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Reply {
    /// Where to open the hop, and the ticket for it.
    Lane {
        node: u64,
        name: String,
        host: String,
        edge: String,
        web: String,
        way: Way,
        ticket: String,
    },
    Opened {
        session: String,
        connector: String,
        hold_ms: u64,
        started_ms: u64,
        offline: bool,
    },
    Refused {
        code: u32,
        denial: String,
        retry_after_ms: u64,
        remedy: String,
        overloaded: bool,
    },
    /// No broker was asked.
    Overloaded {
        retry_after_ms: u64,
    },
    Lost,
    Why(String),
    Resolved(Option<IpAddr>),
    ResolvedNumbered(Option<Resolved>),
    Echo(crate::EchoOutcome),
    /// An encoded `QueryAnswer`.
    Records(Vec<u8>),
    Status(Box<Status>),
    Applications(Applications),
    Credential(Issuance),
    Refusals(Vec<Refusal>),
    Logo(String),
    Ending(String),
    Contact(Contact),
    Adopted,
    LookupBusy,
    Failed(String),
}

/// The socket of the running client.
pub(super) struct Socket(Listener);

impl Socket {
    /// Replaces the socket of an earlier client. Failures are logged: other processes then cannot use this client.
    pub(super) fn bind(dir: &Path) -> Option<Self> {
        let failed =
            |error: &io::Error| warn!(path = %dir.display(), %error, "cannot listen for other processes of this user");
        Listener::bind(dir).inspect_err(failed).ok().map(Self)
    }
}

/// Serves until `shutdown`, or until another process has taken over.
pub(super) async fn serve(own: Arc<Own>, Socket(mut listener): Socket, shutdown: CancellationToken) {
    let mut checks = interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let places = Arc::new(Semaphore::new(GUESTS_MAX));
    let mut guests = JoinSet::new();
    loop {
        let stream = tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            _ = checks.tick() => {
                if !listener.is_current() {
                    debug!("another process has taken over");
                    return own.step_down();
                }
                continue;
            }
            Some(_) = guests.join_next() => continue,
            accepted = listener.accept() => match accepted {
                Ok(Some(stream)) => stream,
                Ok(None) => continue,
                Err(error) => {
                    debug!(%error, "cannot accept a connection");
                    sleep(Duration::from_millis(100)).await;
                    continue;
                }
            },
        };
        if guests.len() >= CONNECTED_MAX {
            continue;
        }
        let (own, places) = (own.clone(), places.clone());
        guests.spawn(async move {
            if let Err(error) = answer(&own, &places, stream).await {
                debug!(%error, "request from another process failed");
            }
        });
    }
    listener.close();
}

async fn answer(own: &Arc<Own>, places: &Semaphore, stream: Accepted) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let question = timeout(ASK_TIMEOUT, read(&mut stream)).await.map_err(|_| io::ErrorKind::TimedOut)??;
    if let Question::Ending { session } = &question {
        let session = u128::from_str_radix(session, 16).map_err(|_| io::ErrorKind::InvalidData)?;
        // The guest closes the connection when it stops waiting.
        return tokio::select! {
            reason = own.endings.of(session) => write(&mut stream, &Reply::Ending(reason)).await,
            _ = stream.read_u8() => Ok(()),
        };
    }
    if let Question::Contact { node } = question {
        return report_contact(own, node, &mut stream).await;
    }
    if matches!(question, Question::Status) {
        // Guests decide by it which names are private, so it must not queue behind requests to a slow broker.
        return write(&mut stream, &Reply::Status(Box::new(own.status()))).await;
    }
    let Ok(_place) = places.acquire().await else { return Ok(()) };
    let reply = match question {
        Question::Ending { .. } | Question::Contact { .. } | Question::Status => return Ok(()),
        Question::Logo => own.logo().await.map_or_else(|error| Reply::Failed(error.to_string()), Reply::Logo),
        Question::Refusals => Reply::Refusals(own.refusals.all()),
        Question::Applications => {
            own.applications().await.map_or_else(|error| Reply::Failed(error.to_string()), Reply::Applications)
        }
        Question::Credential(request) => {
            own.credential(&request).await.map_or_else(|error| Reply::Failed(error.to_string()), Reply::Credential)
        }
        Question::Adopt { grant } => {
            own.adopt(grant).await;
            Reply::Adopted
        }
        Question::Why { host, port, any_port, plea } => {
            match own.why(&host, (!any_port).then_some(port), plea, "").await {
                Ok(text) => Reply::Why(text),
                Err(error) => Reply::Failed(error.to_string()),
            }
        }
        Question::Resolve { name } => match own.resolve(&name, false, Origin::default()).await {
            Ok(resolved) => Reply::Resolved(resolved.map(|resolved| resolved.address)),
            Err(Error::LookupBusy) => Reply::LookupBusy,
            Err(error) => Reply::Failed(error.to_string()),
        },
        Question::ResolveNumbered { name } => match own.resolve(&name, true, Origin::default()).await {
            Ok(resolved) => Reply::ResolvedNumbered(resolved),
            Err(Error::LookupBusy) => Reply::LookupBusy,
            Err(error) => Reply::Failed(error.to_string()),
        },
        Question::Echo { host, forwarded } => match own.echo(&host, Origin::default(), forwarded).await {
            Ok(outcome) => Reply::Echo(outcome),
            Err(error) => Reply::Failed(error.to_string()),
        },
        Question::Query { name, kind } => {
            match own.query(&name, kind.try_into().unwrap_or_default(), Origin::default()).await {
                Ok(answer) => Reply::Records(answer.encode_to_vec()),
                Err(Error::LookupBusy) => Reply::LookupBusy,
                Err(error) => Reply::Failed(error.to_string()),
            }
        }
        Question::Open(opening) => open(own, opening, None, &mut stream).await?,
        Question::Resume(opening, resume) => open(own, opening, Some(Resume::decode(&*resume)?), &mut stream).await?,
    };
    write(&mut stream, &reply).await
}

/// Tells the guest where to open its hop, and returns the broker's answer.
async fn open(
    own: &Arc<Own>,
    opening: Opening,
    resume: Option<Resume>,
    stream: &mut BufReader<Accepted>,
) -> io::Result<Reply> {
    let Opening { host, port, transport, traceparent, initiator, avoid, program, forwarded, exit, resumable, .. } =
        opening;
    let (source, grant) = (String::new(), Vec::new());
    let wish = Wish {
        host,
        port,
        transport,
        traceparent,
        initiator,
        program,
        forwarded,
        exit,
        source,
        grant,
        resumable,
        resume,
    };
    let Begun { broker, way, ticket, mut answer, .. } = match own.begin(&wish, avoid, None).await {
        Ok(begun) => begun,
        Err(Error::Overloaded { retry_after_ms }) => return Ok(Reply::Overloaded { retry_after_ms }),
        Err(error) => return Ok(Reply::Failed(error.to_string())),
    };
    let Broker { node, name, host, edge, web, .. } = broker;
    write(stream, &Reply::Lane { node, name, host, edge, web, way, ticket: hex::encode(ticket.as_bytes()) }).await?;
    Ok(match answer.verdict().await {
        Verdict::Opened(Opened { session, connector, hold_ms, started_ms, offline, .. }) => {
            Reply::Opened { session: hex::encode(session), connector, hold_ms, started_ms, offline }
        }
        Verdict::Refused(OpenRefused { code, denial, retry_after_ms, remedy, overloaded, .. }) => {
            Reply::Refused { code, denial, retry_after_ms, remedy, overloaded }
        }
        Verdict::Lost => Reply::Lost,
    })
}

/// Reports the contact to a broker until the guest closes the connection.
async fn report_contact(own: &Own, node: u64, stream: &mut BufReader<Accepted>) -> io::Result<()> {
    let (told, mut latest) = watch::channel(Contact::default());
    let mut following = std::pin::pin!(own.follow_contact(node, |contact| {
        told.send_replace(contact);
    }));
    loop {
        tokio::select! {
            () = &mut following => return Ok(()),
            _ = stream.read_u8() => return Ok(()),
            _ = latest.changed() => {}
            () = sleep(CHECK_INTERVAL) => {}
        }
        let contact = *latest.borrow_and_update();
        write(stream, &Reply::Contact(contact)).await?;
    }
}

/// Whether another client runs on a state directory.
pub(super) enum Running {
    /// It serves other processes.
    Serving,
    /// It is suspended. `lock` identifies its lock file.
    Suspended { lock: LockId },
    /// Nothing listens: it is starting or stopping.
    No,
}

/// Looks for the client that runs on a state directory.
pub(super) async fn find(dir: &Path) -> Running {
    let lock = LockId::of(dir);
    let Ok(mut stream) = local::connect(dir).await else { return Running::No };
    // A client that is awake closes a connection that asks nothing. Pipes cannot be closed in one direction.
    let reaction = async {
        stream.write_all(b"\n").await?;
        stream.read_u8().await
    };
    match timeout(REACTION_TIMEOUT, reaction).await {
        Ok(_) => Running::Serving,
        Err(_) => Running::Suspended { lock },
    }
}

/// Takes the lock away from a suspended client, unless another process has just done so.
pub(super) fn unseat(dir: &Path, lock: LockId) -> Result<(), Error> {
    lock.remove(dir).map_err(|error| Error::Local(format!("it is suspended, and {error}")))
}

/// Makes the running client use another login grant, or none.
pub(super) async fn adopt(dir: &Path, grant: Option<String>) -> Result<(), Error> {
    let mut guest = Guest::connect(dir).await?;
    match guest.ask(&Question::Adopt { grant }).await? {
        Reply::Adopted => Ok(()),
        _ => Err(odd()),
    }
}

/// One question to the running client, and its answers.
pub(super) struct Guest {
    stream: BufReader<Stream>,
}

impl Guest {
    /// Connects to the running client.
    pub(super) async fn connect(dir: &Path) -> io::Result<Self> {
        Ok(Self { stream: BufReader::new(local::connect(dir).await?) })
    }

    pub(super) async fn begin(mut self, wish: &Wish, avoid: Option<u64>) -> Result<Begun, Error> {
        let Wish { host, port, transport, traceparent, initiator, program, forwarded, exit, resumable, resume, .. } =
            wish.clone();
        let opening = Opening {
            host,
            port,
            transport,
            traceparent,
            initiator,
            avoid,
            program,
            forwarded,
            exit,
            resumable,
            may_be_offline: true,
            backs_off: true,
        };
        let question = match resume {
            Some(resume) => Question::Resume(opening, resume.encode_to_vec()),
            None => Question::Open(opening),
        };
        match self.ask(&question).await? {
            Reply::Lane { node, name, host, edge, web, way, ticket } => {
                let ticket = hex::decode(ticket).ok().and_then(|bytes| Ticket::from_bytes(&bytes)).ok_or_else(odd)?;
                let broker = Broker { node, name, host, edge, web, ..Broker::default() };
                Ok(Begun { broker, way, ticket, handshake: None, name: None, answer: Waiting::Guest(self) })
            }
            Reply::Overloaded { retry_after_ms } => Err(Error::Overloaded { retry_after_ms }),
            Reply::Failed(reason) => Err(Error::Local(reason)),
            _ => Err(odd()),
        }
    }

    pub(super) async fn credential(mut self, request: &CredentialRequest) -> Result<Issuance, Error> {
        match self.ask(&Question::Credential(request.clone())).await? {
            Reply::Credential(issuance) => Ok(issuance),
            Reply::Failed(reason) => Err(Error::Local(reason)),
            _ => Err(odd()),
        }
    }

    pub(super) async fn why(mut self, host: &str, port: Option<u16>, plea: Option<Plea>) -> Result<String, Error> {
        let (host, any_port) = (host.to_owned(), port.is_none());
        match self.ask(&Question::Why { host, port: port.unwrap_or(443), any_port, plea }).await? {
            Reply::Why(text) => Ok(text),
            Reply::Failed(reason) => Err(Error::Local(reason)),
            _ => Err(odd()),
        }
    }

    pub(super) async fn resolve(mut self, name: &str, wants_number: bool) -> Result<Option<Resolved>, Error> {
        let name = name.to_owned();
        let question = if wants_number { Question::ResolveNumbered { name } } else { Question::Resolve { name } };
        match self.ask(&question).await? {
            Reply::LookupBusy => Err(Error::LookupBusy),
            Reply::Resolved(address) => Ok(address.map(Resolved::at)),
            Reply::ResolvedNumbered(resolved) => Ok(resolved),
            Reply::Failed(reason) => Err(Error::Local(reason)),
            _ => Err(odd()),
        }
    }

    pub(super) async fn echo(mut self, host: &str, forwarded: Option<String>) -> Result<crate::EchoOutcome, Error> {
        match self.ask(&Question::Echo { host: host.to_owned(), forwarded }).await? {
            Reply::Echo(outcome) => Ok(outcome),
            Reply::Failed(reason) => Err(Error::Local(reason)),
            _ => Err(odd()),
        }
    }

    pub(super) async fn query(mut self, name: &str, kind: RecordType) -> Result<QueryAnswer, Error> {
        match self.ask(&Question::Query { name: name.to_owned(), kind: kind.into() }).await? {
            Reply::LookupBusy => Err(Error::LookupBusy),
            Reply::Records(bytes) => QueryAnswer::decode(&*bytes).map_err(|_| odd()),
            Reply::Failed(reason) => Err(Error::Local(reason)),
            _ => Err(odd()),
        }
    }

    pub(super) async fn status(mut self) -> Result<Status, Error> {
        match self.ask(&Question::Status).await? {
            Reply::Status(status) => Ok(*status),
            Reply::Failed(reason) => Err(Error::Local(reason)),
            _ => Err(odd()),
        }
    }

    pub(super) async fn applications(mut self) -> Result<Applications, Error> {
        match self.ask(&Question::Applications).await? {
            Reply::Applications(list) => Ok(list),
            Reply::Failed(reason) => Err(Error::Machine(reason)),
            _ => Err(odd()),
        }
    }

    pub(super) async fn logo(mut self) -> Result<String, Error> {
        match self.ask(&Question::Logo).await? {
            Reply::Logo(url) => Ok(url),
            Reply::Failed(reason) => Err(Error::Machine(reason)),
            _ => Err(odd()),
        }
    }

    pub(super) async fn refusals(mut self) -> Result<Vec<Refusal>, Error> {
        match self.ask(&Question::Refusals).await? {
            Reply::Refusals(list) => Ok(list),
            _ => Err(odd()),
        }
    }

    /// Waits until the running client knows why a session ended; it may never know.
    pub(super) async fn ending(mut self, session: u128) -> Result<String, Error> {
        match self.ask(&Question::Ending { session: format!("{session:032x}") }).await? {
            Reply::Ending(reason) => Ok(reason),
            _ => Err(odd()),
        }
    }

    /// Reports the contact to a broker until the running client ends or is suspended.
    pub(super) async fn follow_contact(mut self, node: u64, tell: impl Fn(Contact)) -> Result<(), Error> {
        let mut reply = self.ask(&Question::Contact { node }).await?;
        while let Reply::Contact(contact) = reply {
            tell(contact);
            let next = timeout(ASK_TIMEOUT, read(&mut self.stream)).await;
            reply =
                next.unwrap_or(Err(io::ErrorKind::TimedOut.into())).map_err(|error| Error::Local(error.to_string()))?;
        }
        Err(odd())
    }

    pub(super) async fn verdict(&mut self) -> Verdict {
        match read(&mut self.stream).await {
            Ok(Reply::Opened { session, connector, hold_ms, started_ms, offline }) => {
                let session = hex::decode(session).unwrap_or_default();
                Verdict::Opened(Opened { session, connector, hold_ms, started_ms, offline, ..Opened::default() })
            }
            Ok(Reply::Refused { code, denial, retry_after_ms, remedy, overloaded }) => Verdict::Refused(OpenRefused {
                code,
                denial,
                retry_after_ms,
                remedy,
                overloaded,
                ..OpenRefused::default()
            }),
            _ => Verdict::Lost,
        }
    }

    async fn ask(&mut self, question: &Question) -> Result<Reply, Error> {
        let exchange = async {
            write(&mut self.stream, question).await?;
            read(&mut self.stream).await
        };
        match timeout(ANSWER_TIMEOUT, exchange).await {
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => Err(Error::Local(error.to_string())),
            Ok(reply) => reply.map_err(Error::Gone),
            Err(_) => Err(Error::Local("timed out waiting for a response".to_owned())),
        }
    }
}

fn odd() -> Error {
    Error::Local("unexpected response".to_owned())
}

/// Reads one line of JSON.
pub async fn read<T: for<'de> Deserialize<'de>>(stream: &mut BufReader<impl AsyncRead + Unpin>) -> io::Result<T> {
    let mut line = Vec::new();
    stream.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
    if line.last() != Some(&b'\n') {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(serde_json::from_slice(&line)?)
}

/// Writes one line of JSON.
pub async fn write<T: Serialize>(stream: &mut (impl AsyncWrite + Unpin), value: &T) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    stream.flush().await
}
