//! Requests for access, and who may answer them.
//!
//! **Invariant:** nobody approves their own request.
//! **Invariant:** a team lead's approval lifts no administrator's deny.
//! **Invariant:** an approval ends at a time that is stored with it, and with the epoch in which it was requested.
//! **Invariant:** an approval is for what its owner was shown, and a request is approved once.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use crate::command::{AnswerAccess, Rejected, RejectedCode, RequestAccess};
use crate::decide::{Draft, invalid, not_found};
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::limits::{APPROVAL_MS_DEFAULT, APPROVAL_MS_MAX, REASON_CHARS_MAX, REQUESTS_PER_USER_MAX};
use crate::permission::Permission;
use crate::policy::{Approval, Edits};
use crate::rows::{AccessRequest, Answer, Group, Reference, Segment, Token, User};
use crate::state::{Shared, State, Table};

pub(crate) fn request(draft: &mut Draft, ask: &RequestAccess) -> Result<(), Rejected> {
    draft.need_broker()?;
    check_text("reason", &ask.reason)?;
    let life_ms = life_ms(ask.life_ms, APPROVAL_MS_DEFAULT)?;
    let user = draft.state.by_id::<User>(ask.user).filter(User::is_enabled);
    let user = user.ok_or_else(|| not_found("user", ask.user))?.id();
    let segment = draft.state.by_id::<Segment>(ask.segment).ok_or_else(|| not_found("application", ask.segment))?.id();
    let own: Vec<AccessRequest> = draft.state.sharing(&Shared::Owner(user));
    let is_same = |row: &&AccessRequest| {
        row.segment == Some(segment) && row.answer() == Answer::Open && row.host() == host_of(&ask.target)
    };
    let same = own.iter().rfind(is_same);
    let mut id = same.map(AccessRequest::id);
    // An owner may be looking at the old request, and must not approve more than that.
    if let Some(old) = same.filter(|old| old.life_ms < life_ms) {
        draft.emit(Event::Deleted(Deleted {
            table: Table::AccessRequest as u32,
            id: id.take(),
            name: old.target.clone(),
        }));
    }
    if same.is_none() && own.iter().filter(|row| row.answer() == Answer::Open).count() >= REQUESTS_PER_USER_MAX {
        let message = format!("this user already has {REQUESTS_PER_USER_MAX} pending access requests");
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    let id = id.unwrap_or_else(|| draft.next_id());
    let row = AccessRequest {
        id: Some(id),
        user: Some(user),
        segment: Some(segment),
        target: ask.target.clone(),
        reason: ask.reason.clone(),
        asked_ms: draft.now_ms(),
        life_ms,
        ..AccessRequest::default()
    };
    draft.emit(Event::AccessRequestPut(row));
    draft.ids.push(id);
    Ok(())
}

pub(crate) fn answer(draft: &mut Draft, given: &AnswerAccess) -> Result<(), Rejected> {
    check_text("comment", &given.comment)?;
    let row = draft.state.by_id::<AccessRequest>(given.request);
    let row = row.ok_or_else(|| not_found("request", given.request))?;
    let segment = row.segment.and_then(|id| draft.state.by_id::<Segment>(id));
    let segment = segment.ok_or_else(|| invalid("the application of this request no longer exists"))?;
    let (kind, author) = draft.author();
    let author = author.unwrap_or_default();
    let user = draft.state.by_id::<User>(author).filter(|_| kind == "user");
    // Also checks that the login or token is still valid.
    let is_admin = draft.need(Permission::Manage);
    let is_owner = user.as_ref().is_some_and(|user| draft.state.owns(user, &segment));
    let by_lead =
        is_admin.is_err() && !is_owner && user.as_ref().is_some_and(|it| draft.state.answered_as_lead(it)(&segment));
    match is_admin {
        Err(error) if error.code != RejectedCode::Forbidden || !(is_owner || by_lead) => return Err(error),
        _ => {}
    }
    if row.user == Some(author) && given.approved {
        return Err(Rejected::new(RejectedCode::Forbidden, "you cannot approve your own request"));
    }
    let now_ms = draft.now_ms();
    check_is_open(&row, given.approved, now_ms)?;
    let until_ms = if given.approved { now_ms + life_ms(given.life_ms, row.life_ms)? } else { now_ms };
    let token = || draft.state.by_id::<Token>(author).map(|token| token.name);
    let answered_by = user.as_ref().map(|user| user.user_name.clone()).or_else(token).unwrap_or_default();
    if given.approved || row.is_in_force(now_ms) {
        // An earlier approval would outlast the end of this one.
        let is_earlier = |other: &AccessRequest| {
            other.id != row.id
                && (other.segment, other.host()) == (row.segment, row.host())
                && other.is_in_force(now_ms)
        };
        end_where(draft, row.user.unwrap_or_default(), &answered_by, "replaced by a later answer", is_earlier);
    }
    let answer = match given.approved {
        true => Answer::Approved,
        false if row.is_in_force(now_ms) => Answer::Ended,
        false => Answer::Refused,
    };
    draft.emit(Event::AccessRequestPut(AccessRequest {
        answer: answer as i32,
        answered_ms: now_ms,
        until_ms,
        answered_by,
        comment: given.comment.clone(),
        by_lead,
        ..row
    }));
    Ok(())
}

fn check_is_open(row: &AccessRequest, approved: bool, now_ms: u64) -> Result<(), Rejected> {
    if !approved || row.answer() == Answer::Open {
        return Ok(());
    }
    let what = match row.answer() {
        Answer::Approved if row.is_in_force(now_ms) => "is already approved",
        Answer::Refused => "was denied",
        _ => "has ended",
    };
    Err(Rejected::new(RejectedCode::Conflict, format!("the request {what}: the user can make a new one")))
}

/// Ends a user's approvals, and refuses their open requests.
pub(crate) fn end_all(draft: &mut Draft, user: Id, why: &str) {
    let now_ms = draft.now_ms();
    end_where(draft, user, "Selvedge", why, |row| row.is_in_force(now_ms) || row.answer() == Answer::Open);
}

/// After a change of the configuration: ends the leads' approvals that would now lift an administrator's deny.
pub(crate) fn end_overruled(draft: &mut Draft) {
    let mut approved: Vec<AccessRequest> = draft.state.sharing(&AccessRequest::approved_by_leads());
    approved.retain(|row| row.is_in_force(draft.now_ms()));
    if approved.is_empty() {
        return;
    }
    let denies = Edits::denies_with_approvals(draft.state);
    let mut segments = BTreeSet::from_iter(approved.iter().filter_map(|row| row.segment));
    segments.retain(|segment| denies.concern(draft.state, &[*segment].into()));
    for row in approved.iter().filter(|row| row.segment.is_some_and(|id| segments.contains(&id))) {
        let why = "an administrator's rule now requires the approval of an owner or administrator";
        end_where(draft, row.user.unwrap_or_default(), "Selvedge", why, |other| other.id == row.id);
    }
}

fn end_where(draft: &mut Draft, user: Id, by: &str, why: &str, ends: impl Fn(&AccessRequest) -> bool) {
    let now_ms = draft.now_ms();
    for row in draft.state.sharing::<AccessRequest>(&Shared::Owner(user)).into_iter().filter(ends) {
        let answer = if row.answer() == Answer::Open { Answer::Refused } else { Answer::Ended };
        draft.emit(Event::AccessRequestPut(AccessRequest {
            answer: answer as i32,
            answered_ms: now_ms,
            until_ms: now_ms,
            answered_by: by.to_owned(),
            comment: why.to_owned(),
            ..row
        }));
    }
}

/// The host of a target, which is written as `host:port`.
fn host_of(target: &str) -> &str {
    target.rsplit_once(':').map_or(target, |(host, _)| host)
}

impl AccessRequest {
    /// The requested host. An approval is for this host, on all ports of the segment.
    pub fn host(&self) -> &str {
        host_of(&self.target)
    }

    /// Returns true if this is a request for a host of a segment.
    pub fn is_for(&self, state: &State, segment: Id, host: &str) -> bool {
        self.segment == Some(segment) && (self.host() == host || self.is_for_exit(state))
    }

    /// Returns true if this is a request for an exit, which is for all its hosts.
    fn is_for_exit(&self, state: &State) -> bool {
        self.segment.and_then(|id| state.by_id::<Segment>(id)).is_some_and(|segment| segment.exit)
    }
}

fn life_ms(wanted_ms: u64, default_ms: u64) -> Result<u64, Rejected> {
    match wanted_ms {
        0 => Ok(default_ms),
        1..=APPROVAL_MS_MAX => Ok(wanted_ms),
        _ => Err(invalid(format!("an approval can last at most {} days", APPROVAL_MS_MAX / 86_400_000))),
    }
}

fn check_text(what: &str, text: &str) -> Result<(), Rejected> {
    if text.chars().count() > REASON_CHARS_MAX {
        return Err(Rejected::new(
            RejectedCode::Limit,
            format!("`{what}` can have at most {REASON_CHARS_MAX} characters"),
        ));
    }
    Ok(())
}

impl State {
    /// Returns true if a user may answer requests for access to a segment.
    pub fn owns(&self, user: &User, segment: &Segment) -> bool {
        let mut groups = segment.owners.iter().filter_map(|owner| self.owner(owner)).filter(|group| !group.disabled);
        let current = user.clone().at(self.time_ms()).groups;
        groups.any(|group| current.contains(&group.number))
    }

    /// Tells whether a user may answer the requests for a segment as its team lead, who could also write a policy for it.
    pub fn answered_as_lead(&self, user: &User) -> impl Fn(&Segment) -> bool + use<'_> {
        let scope = self.scope_of_user(&user.clone().at(self.time_ms()));
        let denies = LazyCell::new(|| Edits::denies_with_approvals(self));
        move |segment| {
            scope.as_ref().is_some_and(|scope| scope.has_segment(segment))
                && !denies.concern(self, &[segment.id()].into())
        }
    }

    /// The group whose members own a segment, if it exists.
    pub fn owner(&self, owner: &Reference) -> Option<Group> {
        self.by_id(self.owner_id(owner)?)
    }

    /// Like [`State::owner`], without decoding the row.
    pub(crate) fn owner_id(&self, owner: &Reference) -> Option<Id> {
        owner.id.filter(|id| self.stored(Table::Group, &id.key()).is_some())
    }

    /// Approvals that let a user reach segments.
    pub fn approvals_of(&self, user: Id, now_ms: u64) -> Vec<Approval> {
        let rows: Vec<AccessRequest> = self.sharing(&Shared::Owner(user));
        let in_force = rows
            .into_iter()
            .filter(|row| row.user == Some(user) && row.is_in_force(now_ms) && row.id().epoch == self.position().epoch);
        let approval = |row: AccessRequest| {
            Some(Approval {
                segment: row.segment?,
                at_ms: row.answered_ms,
                until_ms: row.until_ms,
                host: if row.is_for_exit(self) { String::new() } else { row.host().to_owned() },
            })
        };
        in_force.filter_map(approval).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Actor, Body, ChangeGroup, GroupFields, LogIn, LogInOn};
    use crate::spec;
    use crate::testing::{Replica, apply, group_objects, segment};

    const HOUR_MS: u64 = 3_600_000;

    /// `ann` wants to use the segment `crm`, which the members of `owners` own: `bob`.
    struct OwnedSegment {
        replica: Replica,
        ann: Id,
        bob: Id,
        crm: Id,
    }

    impl OwnedSegment {
        fn new() -> Self {
            let mut replica = Replica::new();
            let (owner, directory) = (replica.owner(), replica.directory());
            let (ann, bob) = (replica.user("ann"), replica.user("bob"));
            replica.done(owner.clone(), apply(group_objects()));
            let spec::Object::Segment(crm) = segment("crm", "crm.internal", "443").object.expect("an object") else {
                unreachable!()
            };
            let crm = spec::Segment { owners: vec!["owners".to_owned()], ..crm };
            let put = crate::command::ApplyPut::new(spec::Object::Segment(crm), None);
            let crm = replica.done(owner, apply(vec![put]))[0];
            let fields = GroupFields { display_name: "owners".to_owned(), ..GroupFields::default() };
            let id = replica.done(directory.clone(), Body::CreateGroup(fields))[0];
            let change = ChangeGroup { id, add: vec![bob], ..ChangeGroup::default() };
            replica.done(directory, Body::ChangeGroup(change));
            Self { replica, ann, bob, crm }
        }

        fn ask(&mut self) -> Id {
            let ask = RequestAccess { user: self.ann, segment: self.crm, ..RequestAccess::default() };
            self.replica.done(Actor::BROKER, Body::RequestAccess(ask))[0]
        }

        /// Somebody who has signed in without an administrator's role.
        fn signed_in(&mut self, user: Id) -> Actor {
            let row = self.replica.state.by_id::<User>(user).expect("a user");
            let login = LogIn {
                directory: row.directory.unwrap_or_default(),
                subject: row.user_name.clone(),
                name: format!("login of {}", row.user_name),
                login_ms: self.replica.now_ms,
                on: Some(LogInOn::Own(vec![100 + u8::try_from(user.seq).expect("a small number"); 32])),
                ..LogIn::default()
            };
            Actor::login(self.replica.done(Actor::BROKER, Body::LogIn(login))[0])
        }

        fn approvals(&self) -> Vec<Approval> {
            self.replica.state.approvals_of(self.ann, self.replica.now_ms)
        }
    }

    fn answer(request: Id, approved: bool) -> Body {
        Body::AnswerAccess(AnswerAccess { request, approved, life_ms: HOUR_MS, comment: String::new() })
    }

    #[test]
    fn an_approval_of_an_exit_is_for_all_its_hosts() {
        let mut owned = OwnedSegment::new();
        let exit = "{kind: Segment, name: out, exit: true, tcp: ['443'], connector_groups: [g], owners: [owners]}";
        let segment = owned.replica.done(owned.replica.owner(), apply(crate::testing::objects(exit)))[0];
        let ask =
            RequestAccess { user: owned.ann, segment, target: "a.example:443".into(), ..RequestAccess::default() };
        let request = owned.replica.done(Actor::BROKER, Body::RequestAccess(ask))[0];
        owned.replica.done(owned.replica.owner(), answer(request, true));
        assert_eq!(owned.approvals()[0].host, "");
    }

    #[test]
    fn an_approval_ends_on_its_own_or_when_it_is_withdrawn() {
        let mut owned = OwnedSegment::new();
        let request = owned.ask();
        assert!(owned.approvals().is_empty());
        owned.replica.done(owned.replica.owner(), answer(request, true));
        assert_eq!(owned.approvals().iter().map(|one| one.segment).collect::<Vec<_>>(), [owned.crm]);
        owned.replica.now_ms += HOUR_MS;
        assert!(owned.approvals().is_empty(), "it has expired");

        let again = owned.ask();
        assert_ne!(request, again);
        owned.replica.done(owned.replica.owner(), answer(again, true));
        owned.replica.done(owned.replica.owner(), answer(again, false));
        assert!(owned.approvals().is_empty(), "it was withdrawn");
    }

    #[test]
    fn only_owners_and_administrators_answer_and_nobody_approves_their_own_request() {
        let mut owned = OwnedSegment::new();
        let settings = spec::Directory {
            name: "demo".to_owned(),
            issuer: "https://idp.demo.test".to_owned(),
            client_id: "selvedge".to_owned(),
            attribute: spec::UserAttribute::UserName as i32,
            ..spec::Directory::default()
        };
        let put = crate::command::ApplyPut::new(spec::Object::Directory(Box::new(settings)), None);
        owned.replica.done(owned.replica.owner(), apply(vec![put]));
        let request = owned.ask();
        let (ann, bob) = (owned.signed_in(owned.ann), owned.signed_in(owned.bob));
        assert_eq!(owned.replica.refused(ann, answer(request, true)), RejectedCode::Forbidden);
        owned.replica.done(bob.clone(), answer(request, true));
        assert_eq!(owned.approvals().len(), 1);

        let ask = RequestAccess { user: owned.bob, segment: owned.crm, ..RequestAccess::default() };
        let own = owned.replica.done(Actor::BROKER, Body::RequestAccess(ask))[0];
        assert_eq!(owned.replica.refused(bob, answer(own, true)), RejectedCode::Forbidden);
    }

    #[test]
    fn a_repeated_request_is_the_same_and_there_is_a_limit() {
        let mut owned = OwnedSegment::new();
        assert_eq!(owned.ask(), owned.ask());
        for number in 0..REQUESTS_PER_USER_MAX {
            let put = segment(&format!("s{number}"), &format!("s{number}.internal"), "443");
            let segment = owned.replica.done(owned.replica.owner(), apply(vec![put]))[0];
            let ask = Body::RequestAccess(RequestAccess { user: owned.ann, segment, ..RequestAccess::default() });
            if number + 1 < REQUESTS_PER_USER_MAX {
                owned.replica.done(Actor::BROKER, ask);
            } else {
                assert_eq!(owned.replica.refused(Actor::BROKER, ask), RejectedCode::Limit);
            }
        }
    }
}
