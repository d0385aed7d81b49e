//! A phone as a caller: a device without a certificate, for which a portal presents its own.

use selvedge_domain::phone::PhoneStatus;
use selvedge_domain::rows::Device;
use selvedge_domain::{Id, State};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::identity::{Kind, SpiffeId};

use super::standing::Caller;

impl Caller {
    /// The caller's device, if that is a phone.
    pub(crate) fn phone(&self) -> Option<Id> {
        self.device.filter(|_| self.peer.id.kind() == Kind::Web)
    }

    /// Names a phone like a client, so that revocations, lists and records treat all devices alike.
    pub(crate) fn phone_spiffe_id(&self) -> Option<String> {
        let id = SpiffeId::new(self.peer.id.trust_domain(), Kind::Client, &self.phone()?.to_string());
        id.ok().map(|id| id.to_string())
    }

    /// The presenter in lists and records. Connectors are told the certificate's instead.
    pub(crate) fn shown_presenter(&self) -> String {
        self.phone_spiffe_id().unwrap_or_else(|| self.peer.id.to_string())
    }

    /// Checks that a phone is signed in. Other callers pass.
    pub(super) fn check_phone(&self, state: &State, now_ms: u64) -> Result<(), SessionCode> {
        let Some(id) = self.phone() else { return Ok(()) };
        let device: Device = state.by_id(id).ok_or(SessionCode::Revoked)?;
        match state.phone_status(&device, now_ms) {
            // A caller from before the sign-in has no login that would limit its sessions.
            PhoneStatus::SignedIn if self.login.is_some() => Ok(()),
            PhoneStatus::SignedIn | PhoneStatus::SignedOut => Err(SessionCode::Reauthenticate),
            PhoneStatus::Excluded | PhoneStatus::NeedsConfiguration | PhoneStatus::Refused => Err(SessionCode::Revoked),
        }
    }
}
