//! Kinds of work that a broker can shed, and how much it is shedding.

/// A kind of request, in the order of shedding. The lease, Raft, revocations and open sessions are never shed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Work {
    /// A spare hop that is joined in advance.
    Spare,
    /// A user's list of applications.
    List,
    /// A report, or another scan of tables or journals.
    Scan,
    /// A ping, or a request to explain a denial.
    Lookup,
    /// A TLS handshake.
    Handshake,
    /// A step of a sign-in.
    SignIn,
    /// A SCIM request.
    Scim,
    /// An API request.
    Api,
    /// A new session.
    Session,
    /// A session that moves to this broker.
    Move,
}

impl Work {
    /// Its name in metrics and audit records.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Spare => "spare",
            Self::List => "list",
            Self::Scan => "scan",
            Self::Lookup => "lookup",
            Self::Handshake => "handshake",
            Self::SignIn => "sign_in",
            Self::Scim => "scim",
            Self::Api => "api",
            Self::Session => "session",
            Self::Move => "move",
        }
    }

    /// The lowest level at which it is shed.
    pub(super) fn shed_from(self) -> Level {
        if self <= Self::Scan { Level::Busy } else { Level::Overloaded }
    }
}

/// How loaded a broker is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Nothing is refused.
    #[default]
    Normal = 0,
    /// Optional work is refused.
    Busy = 1,
    /// Sessions, handshakes or requests were refused in the last two seconds.
    Overloaded = 2,
}
