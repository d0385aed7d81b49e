//! Why brokers turn an identity away until somebody acts.

use selvedge_proto::identity::Kind;

/// A reason that retrying does not remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// Another machine uses the same identity.
    Copied,
    /// The cluster has lost history, and admits nobody.
    RolledBack,
    /// Revoked by an administrator.
    Revoked,
    /// Disabled by an administrator, who can enable it again.
    Disabled,
    /// Enrolled again since, or revoked and released.
    Superseded,
    /// Held since the cluster was restored from a backup.
    Held,
    /// Removed from the cluster's state while it was attached.
    Removed,
    /// Not in the cluster's state.
    Unknown,
    /// The authority that signed its certificate has expired.
    AuthorityExpired,
}

impl Rejection {
    /// Parses the reason that a broker gives; `None` for those that pass, such as `draining`.
    pub(crate) fn parse(reason: &str) -> Option<Self> {
        match reason {
            "replaced" | "older" => Some(Self::Copied),
            "rolled_back" => Some(Self::RolledBack),
            "revoked" => Some(Self::Revoked),
            "disabled" => Some(Self::Disabled),
            "superseded" => Some(Self::Superseded),
            "restored" => Some(Self::Held),
            "removed" => Some(Self::Removed),
            "unknown_id" | "unknown_certificate" => Some(Self::Unknown),
            "authority_expired" => Some(Self::AuthorityExpired),
            _ => None,
        }
    }

    /// Tells the user of an end of this kind what to do.
    pub(crate) fn explain(self, kind: Kind) -> String {
        let kind = if kind == Kind::Web { "portal" } else { kind.as_str() };
        match self {
            Self::Copied => "another machine uses the same identity: enrol each machine separately".to_owned(),
            Self::RolledBack => "the cluster was rolled back to an earlier state and admits nobody (SE0150): an \
                 administrator must run `selvedge cluster recover --rolled-back` on a broker"
                .to_owned(),
            Self::AuthorityExpired => {
                "the cluster's certificate authority (CA) has expired: an administrator must renew it".to_owned()
            }
            Self::Revoked => format!("this {kind} was revoked: enrol it again"),
            Self::Disabled => format!("this {kind} is disabled: an administrator can enable it again"),
            Self::Superseded => {
                format!("this {kind} was enrolled again elsewhere, which invalidated this certificate: enrol it again")
            }
            Self::Held => {
                format!("this {kind} was quarantined after a cluster restore: ask an administrator to re-enable it")
            }
            Self::Removed => format!(
                "the cluster has removed this {kind}: its join rule may have been deleted, or its token may have \
                 expired"
            ),
            Self::Unknown => {
                format!("the cluster does not know this {kind}: enrol it again, or see `selvedge cluster readmit`")
            }
        }
    }
}
