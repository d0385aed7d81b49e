//! How the users of a directory sign in.

use super::{account, claims, login, sign_out};
use crate::command::{Rejected, RejectedCode};
use crate::credential::CredentialKind;
use crate::decide::{Draft, invalid, not_found};
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::name::Host;
use crate::rows::{AdminRole, Bar, Directory, Group, User};
use crate::spec;
use crate::state::{IndexKey, Shared, Table};

/// Longest lifetime of a login, in seconds: a quarter.
const LOGIN_LIFE_S_MAX: u32 = 90 * 24 * 3_600;
/// Shortest lifetime of a login, in seconds.
const LOGIN_LIFE_S_MIN: u32 = 300;
/// Longest SAML metadata in a directory's settings.
const SAML_METADATA_BYTES_MAX: usize = 256 << 10;
/// Claims of one directory that policies can use.
const CLAIMS_MAX: usize = 32;
/// Longest scope or level.
const WORD_BYTES_MAX: usize = 256;
/// Domains of one directory.
const DOMAINS_MAX: usize = 1_000;

pub(crate) fn put(draft: &mut Draft, settings: &spec::Directory) -> Result<(), Rejected> {
    check(settings)?;
    let name = &settings.name;
    let old = draft.state.find::<Directory>(IndexKey::name(name));
    super::github::check_settings(draft.state, old.as_ref(), settings)?;
    let id = old.as_ref().map_or(draft.next_id(), Directory::id);
    let mut settings = settings.clone();
    settings.secrets().into_iter().for_each(|(_, secret)| *secret = None);
    let before = old.as_ref().and_then(|old| old.login.clone());
    let is_local = old.as_ref().is_some_and(|old| old.is_local);
    // These decide who can claim a local user.
    let claims_otherwise = |before: &spec::Directory| {
        is_local && (&before.domains, before.create_users) != (&settings.domains, settings.create_users)
    };
    if before.as_ref().is_none_or(|before| before.trusts_otherwise(&settings) || claims_otherwise(before)) {
        need_owner_if_it_has_roles(draft, id, || format!("changing the identity provider of directory `{name}`"))?;
    }
    if old.is_some() && before.is_none() {
        account::hand_over(draft, id);
        // The provider would never be asked about users who only use a token.
        sign_out::provider_removed(draft, id, &[CredentialKind::PortalToken])?;
    }
    let before = before.unwrap_or_default();
    if before.claims != settings.claims {
        claims::settings_changed(draft, id, &before.claims, &settings.claims);
    }
    if before.codes() != settings.codes() && settings.codes() == spec::Codes::Enrol {
        claims::logins_in(draft, id).iter().filter(|row| row.is_by_code()).for_each(|row| login::end(draft, row));
    }
    let row = match &old {
        Some(old) => Directory { login: Some(Box::new(settings)), ..old.clone() },
        None => Directory { id: Some(id), name: name.clone(), login: Some(Box::new(settings)), ..Directory::default() },
    };
    if old.as_ref() != Some(&row) {
        // Logins that another identity provider has confirmed end with its settings.
        let is_moved = |old: &spec::Directory| row.login.as_ref().is_some_and(|new| new.issuer != old.issuer);
        if old.as_ref().and_then(|old| old.login.as_deref()).is_some_and(is_moved) {
            end_logins(draft, &row)?;
        }
        draft.emit(Event::DirectoryPut(row));
    }
    draft.ids.push(id);
    Ok(())
}

/// Deletes the sign-in settings. The directory itself remains if it has a SCIM token, users or groups.
pub(crate) fn delete(draft: &mut Draft, name: &str) -> Result<(), Rejected> {
    let row = draft.state.find::<Directory>(IndexKey::name(name)).filter(|row| row.login.is_some());
    let row = row.ok_or_else(|| not_found("Directory", name))?;
    let id = row.id();
    need_owner_if_it_has_roles(draft, id, || format!("deleting the identity provider of directory `{name}`"))?;
    end_logins(draft, &row)?;
    let is_used = !row.token_sha256.is_empty()
        || draft.state.count_of::<User>(id) > 0
        || draft.state.count_of::<Group>(id) > 0
        || !draft.state.sharing::<Bar>(&Shared::Owner(id)).is_empty();
    if is_used {
        draft.emit(Event::DirectoryPut(Directory { login: None, ..row }));
    } else {
        draft.emit(Event::Deleted(Deleted { table: Table::Directory as u32, id: Some(id), name: row.name }));
    }
    Ok(())
}

/// Whoever controls the SCIM token or the identity provider of a directory decides who is in its groups.
pub(crate) fn need_owner_if_it_has_roles(
    draft: &Draft,
    directory: Id,
    what: impl Fn() -> String,
) -> Result<(), Rejected> {
    let need_owner = |which: &str| draft.need_role(AdminRole::Owner, || format!("{}, {which},", what()));
    let has_role = |group: Group| group.role() != AdminRole::Unspecified;
    if draft.state.rows_of::<Group>(directory, 0).any(has_role) {
        need_owner("whose groups have roles")?;
    }
    if draft.state.by_id::<Directory>(directory).is_some_and(|row| row.is_local) {
        need_owner("which is the local directory")?;
    }
    Ok(())
}

fn end_logins(draft: &mut Draft, directory: &Directory) -> Result<(), Rejected> {
    claims::logins_in(draft, directory.id())
        .iter()
        .filter(|row| !row.is_by_code() && !row.is_local())
        .for_each(|row| login::end(draft, row));
    sign_out::provider_removed(draft, directory.id(), &CredentialKind::ALL)
}

fn check(settings: &spec::Directory) -> Result<(), Rejected> {
    let wrong = |message: String| Err(invalid(format!("directory `{}`: {message}", settings.name)));
    if settings.name.contains('/') {
        return wrong("the name must not contain `/`".to_owned());
    }
    if settings.domains.len() > DOMAINS_MAX {
        return Err(Rejected::new(RejectedCode::Limit, format!("a directory can have at most {DOMAINS_MAX} domains")));
    }
    if let Some(domain) = settings.domains.iter().find(|domain| !matches!(Host::parse(domain), Ok(Host::Name(_)))) {
        return wrong(format!("`{domain}` is not a valid domain"));
    }
    if settings.saml_metadata.len() > SAML_METADATA_BYTES_MAX {
        return wrong(format!(
            "`saml_metadata` must not be longer than {SAML_METADATA_BYTES_MAX} bytes: enter its URL"
        ));
    }
    let is_url = settings.issuer.starts_with("https://") || settings.issuer.starts_with("http://");
    if settings.issuer.is_empty() || !(is_url || settings.is_saml()) {
        return wrong("`issuer` must be a URL that begins with `https://`".to_owned());
    }
    if settings.client_id.is_empty() {
        return wrong("`client_id` is required".to_owned());
    }
    if matches!(settings.claim(), "email" | "preferred_username" | "upn" | "unique_name") {
        return wrong(format!(
            "`{}` can be reassigned to another user: use a claim that is a permanent ID",
            settings.claim()
        ));
    }
    if settings.claims.len() > CLAIMS_MAX {
        return wrong(format!("at most {CLAIMS_MAX} `claims`"));
    }
    if let Some((name, _)) = settings.claims.iter().find(|(name, claim)| name.is_empty() || claim.is_empty()) {
        return wrong(format!("`claims`: `{name}` must name a claim of the identity provider"));
    }
    if settings.create_users && settings.domains.is_empty() {
        return wrong("`create_users` requires `domains`".to_owned());
    }
    if spec::UserAttribute::try_from(settings.attribute).is_err() {
        return wrong("`attribute` must be `externalId` or `userName`".to_owned());
    }
    if spec::Enrolling::try_from(settings.enrol.unwrap_or_default()).is_err() {
        return wrong("`enrol` must be `browser`, `never` or `code`".to_owned());
    }
    if spec::Codes::try_from(settings.codes).is_err() {
        return wrong("`codes` must be `sign_in` or `enrol`".to_owned());
    }
    if settings.is_saml() && !settings.scopes.is_empty() {
        return wrong("`scopes` are for OpenID Connect, not for SAML".to_owned());
    }
    if settings.scopes.len() > CLAIMS_MAX || settings.step_up.len() > CLAIMS_MAX {
        return wrong(format!("`scopes` and `step_up` can have at most {CLAIMS_MAX} entries each"));
    }
    let is_word = |text: &&String| {
        (1..=WORD_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',')
    };
    if let Some(text) = settings.scopes.iter().chain(settings.step_up.values()).find(|text| !is_word(text)) {
        let text: String = text.chars().take(40).collect();
        return wrong(format!(
            "`{text}` is not a single scope or level: list each separately, without spaces or commas"
        ));
    }
    check_login_life(settings.login_life_s).or_else(wrong)
}

pub(crate) fn check_login_life(life_s: u32) -> Result<(), String> {
    if life_s != 0 && !(LOGIN_LIFE_S_MIN..=LOGIN_LIFE_S_MAX).contains(&life_s) {
        return Err(format!("`login_life_s` must be between {LOGIN_LIFE_S_MIN} and {LOGIN_LIFE_S_MAX}"));
    }
    Ok(())
}
