//! The fields that restrict: end dates, approvals, lifetimes, regions, identity headers and what records omit. Only an explicit word loosens them.

use super::{Codes, Enrolling, Object, Policy};
use crate::end_date::{self, NEVER};

/// Compares the restrictions of a new version with those of the stored one.
struct Keeper {
    is_rollback: bool,
    kept: Vec<&'static str>,
}

impl Object {
    /// Takes from the stored object each restriction that this one omits, or in a rollback would loosen. Returns their fields.
    /// Members' end dates belong to users, whom only the state can tell apart, so they are not among them.
    pub fn keep_restrictions(&mut self, stored: &Self, is_rollback: bool) -> Vec<&'static str> {
        let mut keeper = Keeper { is_rollback, kept: Vec::new() };
        let timeout = |seconds: &Option<u32>| seconds.filter(|seconds| *seconds != 0).map_or(u64::MAX, u64::from);
        match (self, stored) {
            (Self::Organisation(new), Self::Organisation(old)) => {
                let is_open = |required: &Option<bool>| *required != Some(true);
                let allowed = [new.approve_devices, old.approve_devices].map(|required| is_open(&required));
                keeper.keep("approve_devices", &mut new.approve_devices, &old.approve_devices, allowed);
                let allowed = [new.login_life_ms(), old.login_life_ms()];
                keeper.keep("login_life_s", &mut new.login_life_s, &old.login_life_s, allowed);
                let allowed = [new.password_recovery, old.password_recovery];
                keeper.keep("password_recovery", &mut new.password_recovery, &old.password_recovery, allowed);
            }
            (Self::Directory(new), Self::Directory(old)) => {
                let allowed = [new.login_life_ms(), old.login_life_ms()];
                keeper.keep("login_life_s", &mut new.login_life_s, &old.login_life_s, allowed);
                let ways = |enrolling| match enrolling {
                    Enrolling::Never => 0,
                    Enrolling::Browser => 1,
                    Enrolling::Code => 2,
                };
                let allowed = [new.enrol(), old.enrol()].map(ways);
                keeper.keep("enrol", &mut new.enrol, &old.enrol, allowed);
                let allowed = [new.codes(), old.codes()].map(|codes| codes == Codes::SignIn);
                keeper.keep("codes", &mut new.codes, &old.codes, allowed);
            }
            (Self::PortalGroup(new), Self::PortalGroup(old)) => {
                let allowed = [new.login_life_ms(), old.login_life_ms()];
                keeper.keep("login_life_s", &mut new.login_life_s, &old.login_life_s, allowed);
            }
            (Self::WebApplication(new), Self::WebApplication(old)) => {
                let allowed = [new.identity_headers.is_none(), old.identity_headers.is_none()];
                keeper.keep("identity_headers", &mut new.identity_headers, &old.identity_headers, allowed);
                let allowed = [new.token_life_s, old.token_life_s];
                keeper.keep("token_life_s", &mut new.token_life_s, &old.token_life_s, allowed);
            }
            (Self::JoinRule(new), Self::JoinRule(old)) => {
                let allowed = [new.life_ms(), old.life_ms()];
                keeper.keep("life_s", &mut new.life_s, &old.life_s, allowed);
            }
            (Self::Region(new), Self::Region(old)) => {
                let allowed = [new.audit_boundary.is_empty(), old.audit_boundary.is_empty()];
                keeper.keep("audit_boundary", &mut new.audit_boundary, &old.audit_boundary, allowed);
            }
            (Self::Segment(new), Self::Segment(old)) => {
                let allowed = [new.regions.is_empty(), old.regions.is_empty()];
                keeper.keep("regions", &mut new.regions, &old.regions, allowed);
                if new.exit {
                    let allowed = [!new.hide_destinations, !old.hide_destinations];
                    keeper.keep("hide_destinations", &mut new.hide_destinations, &old.hide_destinations, allowed);
                }
                let allowed = [&new.idle_timeout_s, &old.idle_timeout_s].map(timeout);
                keeper.keep("idle_timeout_s", &mut new.idle_timeout_s, &old.idle_timeout_s, allowed);
                let allowed = [&new.absolute_timeout_s, &old.absolute_timeout_s].map(timeout);
                keeper.keep("absolute_timeout_s", &mut new.absolute_timeout_s, &old.absolute_timeout_s, allowed);
            }
            // A field may move from one list to the other.
            (Self::Receiver(new), Self::Receiver(old)) if new.drop.is_empty() && new.hash.is_empty() => {
                keeper.keep("drop", &mut new.drop, &old.drop, [true, old.drop.is_empty()]);
                keeper.keep("hash", &mut new.hash, &old.hash, [true, old.hash.is_empty()]);
            }
            (Self::Policy(new), Self::Policy(old)) if new.expires != old.expires => {
                let mut allowed = [&new.expires, &old.expires].map(|text| end_date::parse(text).unwrap_or(u64::MAX));
                // The sooner a deny ends, the more is allowed.
                if is_deny(new) {
                    allowed.reverse();
                }
                keeper.keep("expires", &mut new.expires, &old.expires, allowed);
            }
            _ => {}
        }
        keeper.kept
    }

    /// Drops the words that only say "no restriction", as the stored object does.
    pub(crate) fn drop_loosening_words(&mut self) {
        match self {
            Self::Organisation(own) => own.approve_devices = own.approve_devices.filter(|required| *required),
            Self::Directory(own) => own.enrol = own.enrol.filter(|way| *way != Enrolling::Browser as i32),
            Self::Policy(own) if own.expires == NEVER => own.expires.clear(),
            _ => {}
        }
    }
}

impl Keeper {
    /// `allowed` says how much the new and the old value allow.
    fn keep<T: Clone + Default + PartialEq>(
        &mut self,
        field: &'static str,
        new: &mut T,
        old: &T,
        allowed: [impl Ord; 2],
    ) {
        if allowed[0] > allowed[1] && (self.is_rollback || *new == T::default()) {
            new.clone_from(old);
            self.kept.push(field);
        }
    }
}

fn is_deny(policy: &Policy) -> bool {
    let forbids = |template: String| crate::rows::Policy { template, ..Default::default() }.is_deny();
    policy.deny.is_some()
        || (policy.allow.is_none() && crate::policy::compile(policy).is_ok_and(|compiled| forbids(compiled.template)))
}
