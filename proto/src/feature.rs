//! What an end can announce in its `Hello`. Brokers ignore names that they do not know.

/// A connector says in `DialAnswer` which address it has connected to.
pub const DIALLED_ADDRESS: &str = "dialled-address";
/// An agent takes its rules in several messages, and confirms them.
pub const RULES_IN_PARTS: &str = "rules-in-parts";
/// An end keeps a control stream to every broker that carries one of its sessions, so its silence means that it hangs.
pub const STAYS_ATTACHED: &str = "stays-attached";
/// A broker lets sessions move to it, and keeps paused ones.
pub const RESUME: &str = "resume";
/// A gateway's direct sessions go on while it replaces its control stream. Both sides announce it.
pub const KEEPS_DIRECT: &str = "keeps-direct";
/// A portal knows the fields of web applications from version 3 of the rules. Others are not told of applications that rely
/// on pins or on `withheld_headers`.
pub const WEB_APPLICATIONS_3: &str = "web-applications-3";
/// An end understands `Ping.rest_ms`.
pub const RESTS: &str = "rests";
/// An end follows rotations of the certificate authority.
pub const AUTHORITIES: &str = "authorities";
/// A portal can serve phones. Others are not sent the WireGuard key.
pub const PHONES: &str = "phones";
/// A connector runs HTTP and TLS health checks, and balances instances.
pub const INSTANCES: &str = "instances";
/// A connector carries sessions to applications with `offline_for` while its brokers have no lease.
pub const OFFLINE: &str = "offline";
/// A connector's own file makes it an exit.
pub const EXIT: &str = "exit";
/// A broker answers a `CredentialRequest`.
pub const CREDENTIALS: &str = "credentials";
