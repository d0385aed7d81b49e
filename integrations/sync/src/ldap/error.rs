//! Failures of an LDAP listing, with the server's result codes in words.

use ldap3::asn1::parse_tag;
use ldap3::{LdapError, LdapResult};

/// The control with which OpenLDAP explains a failed bind (draft-behera-ldap-password-policy).
pub(super) const PASSWORD_POLICY: &str = "1.3.6.1.4.1.42.2.27.8.5.1";
const WRONG_PASSWORD: &str = "wrong name or password; check `bind_dn` and `password_file`, where spaces count";

/// Why the settings are invalid, or a listing is incomplete.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A setting is invalid.
    #[error("`{key}` {requirement}")]
    Setting {
        /// The key below `[ldap]`.
        key: String,
        /// The rule that its value breaks.
        requirement: &'static str,
    },
    /// The password file is unreadable or empty.
    #[error(transparent)]
    Password(#[from] crate::config::SecretError),
    /// The CA file is unreadable or invalid.
    #[error(transparent)]
    Ca(#[from] crate::trust::Error),
    /// There is no verified TLS connection to the server.
    #[error(
        "cannot connect to `{url}` with TLS: {cause}; check `url`, `ca` and the names in the server's certificate, or give that certificate itself as `ca`"
    )]
    Connect {
        /// The server.
        url: String,
        /// The network or TLS error.
        cause: Box<LdapError>,
    },
    /// A domain controller has not finished its first replication.
    #[error("the domain controller `{0}` has not finished replicating; wait, or add another to `url`")]
    Replicating(String),
    /// The server refused the service account.
    #[error("cannot sign in to the LDAP server as `{dn}`: {} ({})", bind_reason(.result), detail(.result))]
    Bind {
        /// The service account.
        dn: String,
        /// The server's response.
        result: Box<LdapResult>,
    },
    /// The server refused this password recently.
    #[error(
        "cannot sign in to the LDAP server as `{0}`: {WRONG_PASSWORD}. To avoid a lockout, the same password is tried \
         only once an hour"
    )]
    WrongPassword(String),
    /// The server ended a search with an error.
    #[error("cannot list `{base}`: {} ({})", search_reason(.result), detail(.result))]
    Search {
        /// The base of the search.
        base: String,
        /// The server's response.
        result: Box<LdapResult>,
    },
    /// The connection closed or timed out.
    #[error("the LDAP listing broke off: {0}; check the server and the network, or raise `timeout_s`")]
    Interrupted(Box<LdapError>),
    /// Part of the tree is on another server.
    #[error("part of `{0}` is a referral to another server; narrow `base`, or set `ignore_referrals = true`")]
    Referral(String),
    /// A group has no permanent ID.
    #[error("cannot read the ID of the group `{0}`; check the permissions of `bind_dn` and the attribute `id`")]
    GroupId(String),
    /// The searches of one listing contradict each other.
    #[error("`{dn}` changed while the directory was being listed; the next run will try again")]
    Changed {
        /// The entry that changed.
        dn: String,
    },
    /// A response breaks the protocol.
    #[error("the LDAP server sent an invalid {0}")]
    Malformed(&'static str),
}

impl Error {
    /// Returns true if a replica may do better. A wrong password is not tried again: that counts towards a lockout.
    pub(super) fn is_outage(&self) -> bool {
        const BUSY: u32 = 51;
        const UNAVAILABLE: u32 = 52;
        match self {
            Self::Connect { .. } | Self::Replicating(_) | Self::Interrupted(_) => true,
            Self::Bind { result, .. } | Self::Search { result, .. } => matches!(result.rc, BUSY | UNAVAILABLE),
            _ => false,
        }
    }
}

impl From<LdapError> for Error {
    fn from(error: LdapError) -> Self {
        Self::Interrupted(Box::new(error))
    }
}

pub(super) fn is_wrong_password(result: &LdapResult) -> bool {
    bind_reason(result) == WRONG_PASSWORD
}

fn bind_reason(result: &LdapResult) -> &'static str {
    let windows_code = result.text.split(", ").find_map(|part| part.strip_prefix("data "));
    match (windows_code, password_policy_error(result)) {
        (Some("532" | "773"), _) | (_, Some(0 | 2)) => {
            "its password has expired; set a new one and update `password_file`"
        }
        (Some("775"), _) | (_, Some(1)) => "the account is locked; check `password_file`, then unlock it",
        (Some("533"), _) => "the account is disabled; enable it",
        (Some("701"), _) => "the account has expired; extend it",
        (Some("530" | "531"), _) => "the account is restricted to other hours or machines; lift the restriction",
        _ if matches!(result.rc, 34 | 49) => WRONG_PASSWORD,
        _ => "the server refused; see its log",
    }
}

fn password_policy_error(result: &LdapResult) -> Option<u8> {
    let control = result.ctrls.iter().find(|control| control.1.ctype == PASSWORD_POLICY)?;
    let (_, value) = parse_tag(control.1.val.as_deref()?).ok()?;
    value.expect_constructed()?.pop()?.match_id(1)?.expect_primitive()?.pop()
}

/// **Source:** RFC 4511, appendix A.
fn search_reason(result: &LdapResult) -> &'static str {
    match result.rc {
        3 => "the server's time limit was reached; raise it for `bind_dn`",
        4 | 11 => "the server's size limit was reached; raise it for paged searches by `bind_dn`",
        10 => "it is on another server; check `base` and `url`",
        32 | 34 => "not found; check the name and the permissions of `bind_dn`",
        50 => "access denied; check the permissions of `bind_dn`",
        _ => "the server refused; see its log",
    }
}

fn detail(result: &LdapResult) -> String {
    let text = result.text.replace(char::is_control, "");
    format!("LDAP result {}{}{text}", result.rc, if text.is_empty() { "" } else { ": " })
}
