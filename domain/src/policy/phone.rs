//! Limits phones to the groups and applications that an administrator has chosen.
//!
//! **Invariant:** these settings only take access away.

use super::subject::Subject;
use super::{Explanation, Reason};
use crate::rows::{Device, PhoneAccess};
use crate::segment::Matched;
use crate::{Id, State};

/// Why a phone is denied whatever policies say.
enum Refusal {
    OtherUser,
    Off,
    NotInGroups,
    OldKey,
    Application,
}

impl Subject {
    /// Applies the limits of the device, if it is a phone.
    pub fn on_device(mut self, state: &State, device: &Device) -> Result<Self, Reason> {
        if let Some(access) = self.phone_access(state, device).map_err(|_| Reason::NotForPhones)?
            && !access.all_applications
        {
            self.phone_applications = Some([access.applications, access.application_groups].concat());
        }
        Ok(self)
    }

    /// Returns true unless the principal is on a phone, and none of the most specific segments is open to phones.
    pub fn can_request(&self, matched: &[Matched]) -> bool {
        matched.iter().take_while(|it| it.by == matched[0].by).any(|it| self.can_use(it))
    }

    /// Returns true unless the principal is on a phone, and the segment is not open to phones.
    pub fn can_use(&self, segment: &Matched) -> bool {
        let includes = |id: &Id| *id == segment.segment || segment.groups.contains(id);
        self.phone_applications.as_ref().is_none_or(|listed| listed.iter().any(includes))
    }

    /// Adds the cause of [`Reason::NotForPhones`] and its remedy.
    pub fn explain_phone(&self, state: &State, device: &Device, explanation: &mut Explanation) {
        let (message, change) = match self.phone_access(state, device).err().unwrap_or(Refusal::Application) {
            Refusal::OtherUser => ("the phone belongs to another user", "use another device"),
            Refusal::Off => ("phone access is turned off", "turn it on with `selvedge phone enable`"),
            Refusal::NotInGroups => (
                "none of the user's groups has phone access",
                "add the user to a group that `selvedge phone status` lists",
            ),
            Refusal::OldKey => ("the phone needs a new configuration", "add the phone again"),
            Refusal::Application => {
                ("the application is not open to phones", "include the application in `selvedge phone enable`")
            }
        };
        message.clone_into(&mut explanation.message);
        explanation.change = Some(change.to_owned());
    }

    /// `None` if the device is not a phone.
    fn phone_access(&self, state: &State, device: &Device) -> Result<Option<PhoneAccess>, Refusal> {
        let Some(phone) = &device.phone else { return Ok(None) };
        let access = state.phone_access(phone.group).filter(|access| access.enabled).ok_or(Refusal::Off)?;
        if device.user != Some(self.id) {
            Err(Refusal::OtherUser)
        } else if !self.groups.iter().any(|group| access.groups.contains(group)) {
            Err(Refusal::NotInGroups)
        } else if phone.server_key != access.public_key {
            Err(Refusal::OldKey)
        } else {
            Ok(Some(access))
        }
    }
}
