//! Ends the logins of a session that an OpenID provider has logged out.
//!
//! **Invariant:** the result does not depend on whether the logout or the login reaches the log first, or on how often
//! the logout does. If their tokens were issued in the same second, the logout wins.

use super::{login, sign_out};
use crate::command::{LogIn, ProviderLogout};
use crate::decide::Draft;
use crate::rows::{Login, ProviderSession, RecentLogout};
use crate::state::Shared;
use crate::{Id, Rejected, State};

/// How long a logout is remembered, in milliseconds: longer than its token is valid, or a sign-in can take.
const REMEMBERED_MS: u64 = 3_600_000;

pub(crate) fn log_out(draft: &mut Draft, logout: &ProviderLogout) -> Result<(), Rejected> {
    draft.need_broker()?;
    let mut unchecked = Vec::new();
    for ended in draft.state.logins_ended_by(logout) {
        login::end(draft, &ended);
        // The provider can no longer be asked about this user, so nobody would notice if it has also disabled them.
        if let Some(user) = ended.user.filter(|user| ended.checked_ms != 0 && !is_revalidated(draft.state, *user)) {
            unchecked.push(user);
        }
    }
    unchecked.into_iter().try_for_each(|user| sign_out::refused(draft, user))?;
    let issued_s = logout.session.issued_s;
    let expires_ms = draft.now_ms().saturating_add(REMEMBERED_MS);
    for key in &logout.session.keys {
        if !draft.state.has_logout_since(key, issued_s) {
            draft.put_quiet(&RecentLogout { session_key: key.clone(), issued_s, expires_ms });
        }
    }
    Ok(())
}

fn is_revalidated(state: &State, user: Id) -> bool {
    state.logins_of(user).iter().any(|login| login.checked_ms != 0 && state.user_in(login).is_some())
}

/// Refuses a login that its logout has overtaken.
pub(crate) fn check_login(state: &State, request: &LogIn) -> Result<(), Rejected> {
    let has_ended = |it: &ProviderSession| it.keys.iter().any(|key| state.has_logout_since(key, it.issued_s));
    if request.provider_session.as_ref().is_some_and(has_ended) {
        return Err(login::denied("the session at the identity provider has ended: sign in again"));
    }
    Ok(())
}

impl State {
    /// The logins that a provider's logout would end.
    pub fn logins_ended_by(&self, logout: &ProviderLogout) -> Vec<Login> {
        let keys = logout.session.keys.iter();
        let mut logins: Vec<Login> =
            keys.flat_map(|key| self.sharing::<Login>(&Shared::ProviderSession(key.clone()))).collect();
        logins.retain(|it| it.provider_session.as_ref().is_some_and(|own| own.issued_s <= logout.session.issued_s));
        let of_user = logout.user.into_iter().flat_map(|user| self.logins_of(user));
        logins.extend(of_user.filter(|it| it.method == "oidc" && it.provider_session.is_none()));
        logins
    }

    /// Returns true if this logout, or a later one of the same sessions, has been applied.
    pub fn has_logout(&self, session: &ProviderSession) -> bool {
        session.keys.iter().all(|key| self.has_logout_since(key, session.issued_s))
    }

    fn has_logout_since(&self, key: &str, issued_s: u64) -> bool {
        self.row::<RecentLogout>(key.as_bytes()).is_some_and(|logout| logout.issued_s >= issued_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Actor, ApplyPut, Body, Forget, LogInOn, RejectedCode, UserFields};
    use crate::rows::Directory;
    use crate::spec;
    use crate::state::Table;
    use crate::testing::{Replica, apply, user};

    struct Fixture {
        replica: Replica,
        directory: Directory,
        ann: Id,
    }

    impl Fixture {
        fn new() -> Self {
            let mut replica = Replica::new();
            let settings = spec::Directory {
                name: "demo".into(),
                issuer: "https://idp.demo.test".into(),
                client_id: "selvedge".into(),
                ..spec::Directory::default()
            };
            replica
                .done(replica.owner(), apply(vec![ApplyPut::new(spec::Object::Directory(Box::new(settings)), None)]));
            let fields = UserFields { external_id: "id-ann".into(), ..user("ann") };
            let ann = replica.done(replica.directory(), Body::CreateUser(fields))[0];
            let directory = replica.state.by_id(replica.directory().id.unwrap()).unwrap();
            Self { replica, directory, ann }
        }

        fn login(&self, provider_session: Option<ProviderSession>) -> Body {
            Body::LogIn(LogIn {
                directory: self.directory.id(),
                subject: "id-ann".into(),
                login_ms: self.replica.now_ms,
                method: "oidc".into(),
                name: "login".into(),
                on: Some(LogInOn::Own(vec![77; 32])),
                provider_session,
                ..LogIn::default()
            })
        }

        fn logout(&self, sub: Option<&str>, sid: Option<&str>, issued_s: u64) -> Body {
            let session = ProviderSession::of_logout(&self.directory, sub, sid, issued_s);
            Body::ProviderLogout(ProviderLogout { session, user: (sub == Some("ann")).then_some(self.ann) })
        }
    }

    #[test]
    fn a_provider_logout_ends_the_same_logins_in_either_order() {
        for case @ (own_sid, sub, sid, issued_s, ends) in [
            (Some("s1"), Some("ann"), Some("s1"), 101, true),
            (Some("s1"), None, Some("s1"), 101, true),
            (Some("s1"), Some("ann"), None, 100, true),
            (None, Some("ann"), Some("s1"), 101, true),
            (None, Some("ann"), None, 101, true),
            (Some("s1"), Some("ann"), Some("s2"), 101, false),
            (Some("s1"), Some("bob"), None, 101, false),
            (Some("s1"), Some("ann"), None, 99, false),
            (None, None, Some("ann"), 101, false),
        ] {
            for is_logout_first in [false, true] {
                let mut it = Fixture::new();
                let mut bodies = [
                    it.login(Some(ProviderSession::of_login(&it.directory, "ann", own_sid, 100))),
                    it.logout(sub, sid, issued_s),
                    // An older logout must not replace the newer one.
                    it.logout(sub, sid, 50),
                ];
                bodies.rotate_left(usize::from(is_logout_first));
                for body in bodies {
                    it.replica.propose(Actor::BROKER, body);
                }
                assert_eq!(it.replica.state.logins_of(it.ann).is_empty(), ends, "{case:?} {is_logout_first}");
            }
        }
    }

    #[test]
    fn a_provider_logout_of_the_last_revalidated_login_counts_as_a_refusal() {
        let mut it = Fixture::new();
        for (seq, sid) in [(9_001, Some("s1")), (9_002, Some("s2")), (9_003, None)] {
            it.replica.state.put(&Login {
                id: Some(Id::new(1, seq)),
                name: seq.to_string(),
                user: Some(it.ann),
                user_generation: 1,
                expires_ms: u64::MAX,
                method: if sid.is_some() { "oidc" } else { "code" }.into(),
                checked_ms: u64::from(sid.is_some()),
                provider_session: sid.map(|_| ProviderSession::of_login(&it.directory, "ann", sid, 100)),
                ..Login::default()
            });
        }
        for (sid, left) in [("s1", 2), ("s2", 0)] {
            let logout = it.logout(Some("ann"), Some(sid), 101);
            it.replica.done(Actor::BROKER, logout);
            assert_eq!(it.replica.state.logins_of(it.ann).len(), left);
        }
    }

    #[test]
    fn a_provider_logout_ends_logins_from_before_the_upgrade_and_is_forgotten_later() {
        let mut it = Fixture::new();
        let login = it.login(None);
        let logout = it.logout(Some("ann"), Some("s1"), 100);
        let replica = &mut it.replica;
        replica.done(Actor::BROKER, login);
        assert_eq!(replica.refused(replica.owner(), logout.clone()), RejectedCode::Forbidden);
        replica.done(Actor::BROKER, logout);
        assert!(replica.state.logins_of(it.ann).is_empty());
        assert_eq!(replica.state.count(Table::RecentLogout), 2);
        replica.now_ms += 2 * REMEMBERED_MS;
        let rows = replica.state.over(replica.now_ms);
        replica.done(Actor::BROKER, Body::Forget(Forget { rows }));
        assert_eq!(replica.state.count(Table::RecentLogout), 0);
    }
}
