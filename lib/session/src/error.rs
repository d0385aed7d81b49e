use std::io;
use std::net::SocketAddr;

use selvedge_link::state;
use selvedge_proto::cause;
use selvedge_proto::frame::SessionCode;

/// Why a client operation failed. Users see these messages.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Denied, unknown or not a valid name: one answer for all of them.
    #[error("no such name `{host}`{}{}", denial_text(.denial), help_text(.help.as_deref()))]
    NoSuchName {
        /// The requested host.
        host: String,
        /// The ID under which the refusal is recorded; empty if no broker was asked.
        denial: String,
        /// The organisation's help contact.
        help: Option<String>,
    },
    /// A policy allows it, but a connector's or gateway's block list has it.
    #[error("`{host}` is on the block list `{list}`")]
    Blocked {
        /// The requested host.
        host: String,
        /// The name of the list.
        list: String,
    },
    /// Outside the private zones, so brokers are not asked about it.
    #[error("`{0}` is not in any private zone: connect to it directly")]
    NotPrivate(String),
    /// Allowed, but currently unreachable.
    #[error("`{0}` is unavailable")]
    Unavailable(String),
    /// The login has expired, was revoked, or is too old for a policy.
    #[error("your sign-in is no longer valid, or too old for this application: sign in again")]
    Reauthenticate,
    /// A policy requires a stronger login.
    #[error("`{host}` requires stronger authentication, such as MFA: run `{command}`")]
    StepUp {
        /// The requested host.
        host: String,
        /// The command that asks the identity provider for it.
        command: String,
    },
    /// A policy requires something of the device that it does not have.
    #[error("this device fails a posture check for `{host}`: {remedy}{}", help_text(.help.as_deref()))]
    Posture {
        /// The requested host.
        host: String,
        /// What to change.
        remedy: String,
        /// The organisation's help contact.
        help: Option<String>,
    },
    /// This device has no access to anything yet.
    #[error("{}{}", selvedge_types::notices::AWAITS_APPROVAL, help_text(.help.as_deref()))]
    DeviceUnapproved {
        /// The organisation's help contact.
        help: Option<String>,
    },
    /// An owner of the application has to approve access first.
    #[error("an owner of `{host}` has to approve access first: {remedy}")]
    Approval {
        /// The requested host.
        host: String,
        /// What to do about it.
        remedy: String,
    },
    /// The cluster no longer supports this version.
    #[error("this version is no longer supported: upgrade the client")]
    Upgrade,
    /// A session limit was reached.
    #[error("too many sessions; try again in {retry_after_ms} ms")]
    Busy {
        /// When to try again.
        retry_after_ms: u64,
    },
    /// A broker has refused this request, or the caller's previous ones, for load.
    #[error("the broker is overloaded: try again in a few seconds, and tell your administrator if it keeps happening")]
    Overloaded {
        /// When to try again.
        retry_after_ms: u64,
    },
    /// Brokers are reachable, but have not said whether a name is private. It must not be treated as public.
    #[error(
        "too many DNS queries, the broker is overloaded or has no quorum, or the connectors' DNS servers are not responding"
    )]
    LookupBusy,
    /// No control stream is connected.
    #[error("cannot reach a broker: {0}")]
    Detached(String),
    /// Timed out waiting for an answer.
    #[error("timed out waiting for `{0}`")]
    TimedOut(String),
    /// The session failed while it was being opened.
    #[error("the session with `{host}` failed: {}", session_failure(*.code))]
    Session {
        /// The target host.
        host: String,
        /// The reason.
        code: SessionCode,
    },
    /// The session broke off.
    #[error("session with `{host}` ended: {reason}")]
    Ended {
        /// The target host.
        host: String,
        /// The reason, as far as it is known and policy discloses it.
        reason: String,
    },
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] state::Error),
    /// The state directory belongs to something other than a client or workload.
    #[error("`{0}` is not a client's or workload's state directory")]
    NotAClient(String),
    /// The state directory belongs to something other than the gateway or portal that is starting.
    #[error("`{0}` is not a {1}'s state directory")]
    OtherKind(String, selvedge_link::enrol::EnrolKind),
    /// TLS setup failed.
    #[error(transparent)]
    Tls(#[from] selvedge_proto::tls::Error),
    /// The client that already runs on this state directory did not answer properly.
    #[error("the client running on this state directory: {0}")]
    Local(String),
    /// That client ended before it answered. Another one takes over, so the question can be repeated.
    #[error("the client running on this state directory has exited: {}", cause::describe(.0))]
    Gone(#[source] io::Error),
    /// The machine cannot be set up as wanted.
    #[error("{0}")]
    Machine(String),
    /// Not a loopback address: other machines could use the port.
    #[error("`{0}` is not a loopback address")]
    NotLoopback(SocketAddr),
    /// Cannot listen on the address.
    #[error("cannot listen on `{address}`: {}", cause::describe(.source))]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// Reading or writing failed.
    #[error("{}", cause::describe(.0))]
    Io(#[from] io::Error),
}

impl Error {
    /// The name is not valid, or a resolver found nothing: no denial is recorded.
    pub fn no_such_name(host: &str) -> Self {
        Self::NoSuchName { host: host.to_owned(), denial: String::new(), help: None }
    }

    /// The message for logs, which must not have the names of applications.
    pub fn without_names(&self) -> String {
        match self {
            Self::Session { code, .. } => code.as_str().to_owned(),
            Self::Unavailable(_) => "no connector is available".to_owned(),
            Self::TimedOut(_) => "timed out".to_owned(),
            other => other.to_string(),
        }
    }

    /// The value for a `Retry-After` header, if the request was refused because of a limit or load.
    pub fn retry_after_s(&self) -> Option<u64> {
        let (Self::Busy { retry_after_ms } | Self::Overloaded { retry_after_ms }) = self else { return None };
        Some(retry_after_ms.div_ceil(1_000).max(1))
    }

    /// Returns 1 if access is denied or the name does not exist, 2 for everything else.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::NoSuchName { .. }
            | Self::Blocked { .. }
            | Self::Posture { .. }
            | Self::DeviceUnapproved { .. }
            | Self::Approval { .. }
            | Self::StepUp { .. } => 1,
            _ => 2,
        }
    }
}

/// Why a session could not be opened, for users. Codes that only developers understand stay codes.
fn session_failure(code: SessionCode) -> &'static str {
    match code {
        SessionCode::AppRefused => "the application refuses connections",
        SessionCode::AppTimeout => "the connection to the application timed out",
        SessionCode::AppUnreachable => "the connector cannot reach the application",
        SessionCode::NotAllowed => "the connector's configuration does not allow this application",
        SessionCode::DialTimeout => "the connector is not responding",
        SessionCode::HopTimeout => "the connection to the broker timed out",
        SessionCode::BrokerDraining | SessionCode::Stale => "the broker is not accepting new sessions",
        SessionCode::ConnectorDraining => "the connector is shutting down",
        SessionCode::HandshakeFailed => "the TLS handshake with the connector failed: check the clocks",
        SessionCode::WrongPeer => "the peer presented an unexpected certificate",
        SessionCode::LeaseOver => "the broker lost contact with the cluster",
        SessionCode::PolicyChanged => "policy no longer allows this session",
        code => code.as_str(),
    }
}

pub(crate) fn help_text(help: Option<&str>) -> String {
    help.map_or_else(String::new, |contact| format!("; for help: {contact}"))
}

fn denial_text(denial: &str) -> String {
    match selvedge_types::denial::short(denial) {
        short if short.is_empty() => short,
        short => format!(" (denial ID {denial}: an administrator can look it up as {short})"),
    }
}
