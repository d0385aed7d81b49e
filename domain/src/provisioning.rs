//! Which failed requests of a directory still need attention.
//!
//! **Invariant:** a failure stays open until its user or group has been written successfully after it, or somebody dismisses it.
//! A write of something else does not close a deactivation, a deletion or a change of members.
//! That is judged by time, so brokers may report failures late, twice and in any order.

use crate::rows::{Directory, FailedRequest, Group, LastWrite, Provisioning, ScimAction, User};
use crate::state::IndexKey;
use crate::{Id, State};

/// Open failures that are kept for one directory.
pub const FAILURES_MAX: usize = 1_000;
/// Longest name or reason of a failure.
pub const TEXT_BYTES_MAX: usize = 1_024;
/// Members that a failure lists as added, and as removed.
pub const MEMBERS_MAX: usize = 32;
/// The range of a directory's limit for silence, in seconds.
pub const SILENCE_LIMIT_S: std::ops::RangeInclusive<u32> = 10..=366 * 86_400;

impl Provisioning {
    /// The stored row of a directory, or an empty one.
    pub fn of(state: &State, directory: Id) -> Self {
        state.by_id(directory).unwrap_or_else(|| Self { id: Some(directory), ..Self::default() })
    }

    /// Adds a failure, which replaces an earlier one of the same request. Returns true if there was none, and it fits.
    pub fn add(&mut self, failure: FailedRequest) -> bool {
        if self.last_failure.as_ref().is_none_or(|last| last.at_ms <= failure.at_ms) {
            self.last_failure = Some(failure.clone());
        }
        if let Some(same) = self.failures.iter_mut().find(|other| other.is_same_request(&failure)) {
            if same.at_ms <= failure.at_ms {
                *same = failure;
            }
            return false;
        }
        // A rejected token has a finding of its own, which other failures must not hide.
        let fits = self.failures.len() < FAILURES_MAX || failure.action() == ScimAction::Authenticate;
        match fits {
            true => self.failures.push(failure),
            false => self.overflowed_ms = self.overflowed_ms.max(failure.at_ms),
        }
        fits
    }

    /// Adds a broker's report, and keeps only the open failures.
    pub fn merge(&mut self, state: &State, report: &Self) {
        let directory = self.id();
        self.contact_ms = self.contact_ms.max(report.contact_ms);
        self.overflowed_ms = self.overflowed_ms.max(report.overflowed_ms);
        let contact_ms = self.last_contact_ms(state);
        self.failures.retain(|failure| failure.is_open(state, directory, contact_ms));
        for failure in report.failures.iter().filter(|failure| failure.is_open(state, directory, contact_ms)) {
            self.add(failure.clone());
        }
        self.failures.sort_by_key(|failure| failure.at_ms);
        let last = self.last_failure.take().into_iter().chain(report.last_failure.clone());
        self.last_failure = last.max_by_key(|failure| failure.at_ms);
    }

    /// The directory's last successful write; 0 if none is recorded.
    pub fn last_write_ms(&self, state: &State) -> u64 {
        pushed_ms(state, self.id())
    }

    /// Its last successful request of which the state knows.
    pub fn last_contact_ms(&self, state: &State) -> u64 {
        self.contact_ms.max(self.last_write_ms(state))
    }

    /// By how much the time without a successful request exceeds the directory's limit.
    pub fn overdue_ms(&self, state: &State, directory: &Directory, now_ms: u64) -> u64 {
        match u64::from(directory.silence_limit_s) {
            0 => 0,
            limit_s => now_ms.saturating_sub(self.last_contact_ms(state) + limit_s * 1_000),
        }
    }
}

impl FailedRequest {
    fn is_same_request(&self, other: &Self) -> bool {
        (self.action, self.target, &self.added, &self.removed)
            == (other.action, other.target, &other.added, &other.removed)
            && (self.target.is_some() || (&self.name, self.is_temporary()) == (&other.name, other.is_temporary()))
    }

    /// Returns true if nothing was wrong with the request itself.
    fn is_temporary(&self) -> bool {
        matches!(self.status, 401 | 429)
    }

    fn is_open(&self, state: &State, directory: Id, contact_ms: u64) -> bool {
        let is_group =
            matches!(self.action(), ScimAction::CreateGroup | ScimAction::ChangeGroup | ScimAction::DeleteGroup);
        let name = || IndexKey::scoped(directory, &self.name);
        let of_user = |user: User| (user.id(), user.created_ms);
        let of_group = |group: Group| (group.id(), group.created_ms);
        let found = match self.target {
            Some(id) if is_group => state.group_without_users(id).map(of_group),
            Some(id) => state.by_id(id).map(of_user),
            // Nothing says which request would be its repetition.
            None if self.name.is_empty() => return !self.is_temporary() || contact_ms < self.at_ms,
            None if is_group => state.find(name()).map(of_group),
            None => state.find(name()).map(of_user),
        };
        let Some((id, created_ms)) = found else {
            // If this state has seen its ID, it has been deleted.
            let is_deleted = self.target.is_some_and(|id| id <= state.position());
            let wanted_deletion = matches!(self.action(), ScimAction::DeleteUser | ScimAction::DeleteGroup);
            return !is_deleted || (self.status == 404 && !wanted_deletion);
        };
        let last = state.by_id::<LastWrite>(id).unwrap_or_default();
        let is_deactivated = || state.by_id::<User>(id).is_some_and(|user| !user.active && !user.suspended);
        match self.action() {
            ScimAction::DisableUser => last.activated_ms < self.at_ms && !is_deactivated(),
            ScimAction::DeleteUser => last.activated_ms < self.at_ms,
            ScimAction::DeleteGroup => true,
            _ => last.pushed_ms.max(created_ms) < self.at_ms || self.unchanged_members(state).next().is_some(),
        }
    }

    /// The users whose membership is still not what the request asked for, each with whether they are a member.
    pub fn unchanged_members<'a>(&'a self, state: &'a State) -> impl Iterator<Item = (User, bool)> + 'a {
        let group = self.target.and_then(|id| state.group_head(id));
        let removed = self.removed.iter().map(|id| (*id, true));
        removed.chain(self.added.iter().map(|id| (*id, false))).filter_map(move |(id, is_member)| {
            let (user, group) = (state.by_id::<User>(id)?, group.as_ref()?);
            (user.directory == group.directory && user.groups.contains(&group.number) == is_member)
                .then_some((user, is_member))
        })
    }
}

fn pushed_ms(state: &State, id: Id) -> u64 {
    state.by_id::<LastWrite>(id).map_or(0, |last| last.pushed_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ChangeDirectory, DeleteUser, DirectoryChange, PutDirectory, RecordProvisioning, ReplaceUser};
    use crate::testing::{Replica, user};
    use crate::{Actor, Body, RejectedCode};

    fn failure(
        replica: &mut Replica,
        status: u32,
        action: ScimAction,
        target: Option<Id>,
        name: &str,
    ) -> FailedRequest {
        let at_ms = replica.state.time_after(replica.now_ms);
        replica.now_ms = at_ms + 1_000;
        FailedRequest {
            at_ms,
            status,
            reason: "why".into(),
            action: action as i32,
            target,
            name: name.into(),
            ..Default::default()
        }
    }

    /// Reports failures, and returns the names in those that are open.
    fn report(replica: &mut Replica, failures: &[FailedRequest]) -> Vec<String> {
        let id = replica.directory().id;
        let reports = vec![Provisioning { id, failures: failures.to_vec(), ..Provisioning::default() }];
        replica.done(Actor::BROKER, Body::RecordProvisioning(RecordProvisioning { reports }));
        Provisioning::of(&replica.state, id.unwrap()).failures.into_iter().map(|failure| failure.name).collect()
    }

    fn push(replica: &mut Replica, id: Id, name: &str) {
        let replace = ReplaceUser { id, version: None, keeps_active: true, fields: user(name) };
        replica.done(replica.directory(), Body::ReplaceUser(replace));
    }

    fn change(replica: &Replica, change: DirectoryChange) -> Body {
        Body::ChangeDirectory(ChangeDirectory { directory: replica.directory().id.unwrap(), change: Some(change) })
    }

    #[test]
    fn a_failure_stays_open_until_its_user_is_written_even_if_it_is_reported_later() {
        let mut replica = Replica::new();
        let [ann, bob, eve] = ["ann", "bob", "eve"].map(|name| replica.user(name));
        let failures = [
            failure(&mut replica, 400, ScimAction::ChangeUser, Some(ann), "ann"),
            failure(&mut replica, 409, ScimAction::CreateUser, None, "BOB"),
            failure(&mut replica, 429, ScimAction::DeleteUser, Some(eve), "eve"),
            failure(&mut replica, 400, ScimAction::CreateUser, None, "new"),
            failure(&mut replica, 401, ScimAction::Authenticate, None, ""),
        ];
        assert_eq!(report(&mut replica, &failures), ["ann", "BOB", "eve", "new", ""]);
        push(&mut replica, ann, "ann");
        assert_eq!(report(&mut replica, &failures), ["BOB", "eve", "new"]);
        push(&mut replica, bob, "bob");
        push(&mut replica, eve, "eve");
        assert_eq!(report(&mut replica, &failures), ["eve", "new"], "she is still active");
        replica.done(replica.directory(), Body::DeleteUser(DeleteUser { id: eve, version: None }));
        replica.user("new");
        assert_eq!(report(&mut replica, &failures), [""; 0]);
    }

    #[test]
    fn only_an_administrator_dismisses_and_only_what_they_have_seen() {
        let mut replica = Replica::new();
        let seen = failure(&mut replica, 404, ScimAction::DeleteUser, Some(Id::new(9, 9)), "seen");
        let later = failure(&mut replica, 400, ScimAction::CreateUser, None, "later");
        report(&mut replica, &[seen.clone(), later]);
        let dismiss = change(&replica, DirectoryChange::Dismiss(seen.at_ms));
        assert_eq!(replica.refused(replica.directory(), dismiss.clone()), RejectedCode::Forbidden);
        replica.done(replica.owner(), dismiss);
        assert_eq!(report(&mut replica, &[]), ["later"]);
    }

    #[test]
    fn failures_beyond_the_limit_leave_a_mark() {
        let mut row = Provisioning::default();
        let numbered =
            |number: usize| FailedRequest { at_ms: 5, action: 1, name: number.to_string(), ..Default::default() };
        assert!((0..FAILURES_MAX).all(|number| row.add(numbered(number))));
        assert_eq!((row.add(numbered(0)), row.overflowed_ms), (false, 0));
        assert_eq!((row.add(numbered(FAILURES_MAX)), row.overflowed_ms, row.failures.len()), (false, 5, FAILURES_MAX));
    }

    #[test]
    fn silence_counts_from_the_last_write_and_outlasts_new_tokens_but_not_a_disconnection() {
        let mut replica = Replica::new();
        let id = replica.directory().id.unwrap();
        let is_silent_in = |replica: &Replica, ms: u64| {
            let state = &replica.state;
            Provisioning::of(state, id).overdue_ms(state, &state.by_id(id).unwrap(), state.time_ms() + ms) > 0
        };
        assert_eq!(
            replica.refused(replica.owner(), change(&replica, DirectoryChange::SilenceLimit(1))),
            RejectedCode::Invalid
        );
        replica.done(replica.owner(), change(&replica, DirectoryChange::SilenceLimit(60)));
        replica.now_ms += 50_000;
        replica.user("ann");
        assert!(!is_silent_in(&replica, 59_000));
        let first: [u8; 32] = replica.state.by_id::<Directory>(id).unwrap().token_sha256.try_into().unwrap();
        for byte in [71, 72] {
            replica.done(
                replica.owner(),
                Body::PutDirectory(PutDirectory { name: "demo".into(), token_sha256: vec![byte; 32] }),
            );
        }
        assert!(is_silent_in(&replica, 61_000));
        replica.done(replica.owner(), change(&replica, DirectoryChange::Disconnect(())));
        assert!(!is_silent_in(&replica, 61_000));
        let row: Directory = replica.state.by_id(id).unwrap();
        assert!(row.token_sha256.is_empty() && [first, [71; 32], [72; 32]].iter().all(|hash| row.had_token(hash)));
    }
}
