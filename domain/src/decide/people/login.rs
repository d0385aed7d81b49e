//! Logins: who is logged in, where, and until when.
//!
//! Brokers that serve `web` have verified the user; here it is decided whether the user and the device may.

use super::{local_group, sign_out, user};
use crate::command::{
    AnswerLoginCode, AskLoginCode, ConfirmLogins, LogIn, LogInOn, LogOut, NewDevice, Rejected, RejectedCode,
    SealedField, SetGroupRole, UserFields,
};
use crate::decide::cluster::secret;
use crate::decide::machines::{device_approval, enrol, phone};
use crate::decide::{Draft, check_device_name, check_secret, check_sha256, invalid, not_found};
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::limits::{
    ADMIN_LOGIN_MS_MAX, BROWSER_LOGINS_MAX, CLAIMS_BYTES_MAX, CODE_LOGIN_MS, LOGIN_CODE_MS, LOGIN_CODES_MAX,
};
use crate::permission::Permission;
use crate::policy::Principal;
use crate::rows::{
    Account, AdminRole, Device, Directory, Group, HolderKind, Login, LoginCode, PortalGroup, Row as _, Secret, User,
};
use crate::spec::{self, Codes, Enrolling, UserAttribute};
use crate::state::{IndexKey, Shared, State, Table};

/// Name of a login's only secret field.
pub const REFRESH_TOKEN: &str = "refresh_token";

pub(crate) fn log_in(draft: &mut Draft, login: &LogIn) -> Result<(), Rejected> {
    draft.need_broker()?;
    let directory = draft.state.by_id::<Directory>(login.directory);
    let directory = directory.ok_or_else(|| not_found("directory", login.directory))?;
    super::provider_logout::check_login(draft.state, login)?;
    let usual = draft.state.local_sign_in();
    let settings = directory.login.as_deref().or(login.local.map(|_| &usual));
    let settings = settings.ok_or_else(|| denied("this directory has no identity provider"))?;
    if login.local.is_some() != (login.method == Login::LOCAL) {
        return Err(invalid("local accounts must use the sign-in method `local`, and other users cannot"));
    }
    super::github::sign_in(draft, &directory, login.github.as_deref())?;
    let user = match login.local {
        Some(local) => draft.state.local_user(local)?.0,
        None => match draft.state.user_of(&directory, &login.subject)? {
            Some(user) => user,
            None => create_user(draft, login, settings)?,
        },
    };
    if !user.is_enabled() || crate::end_date::has_passed(user.expires_ms, draft.now_ms()) {
        return Err(denied(format!("the user `{}` is disabled", user.user_name)));
    }
    enrol::not_held(draft, user.id(), user.vouched_epoch)?;
    let mut row = Login {
        id: None,
        user: Some(user.id()),
        user_generation: user.generation,
        device: None,
        secret_sha256: Vec::new(),
        login_ms: login.login_ms.min(draft.now_ms()),
        expires_ms: 0,
        method: login.method.clone(),
        checked_ms: if login.refresh_token.is_some() { draft.now_ms() } else { 0 },
        name: login.name.clone(),
        claims: login.claims.clone(),
        omitted: login.omitted.clone(),
        browser: None,
        methods: login.methods.clone(),
        levels: login.levels.clone(),
        provider_session: login.provider_session.clone(),
        unasked: settings.claims.keys().filter(|_| login.local.is_some()).cloned().collect(),
    };
    check_claims(login)?;
    let mut life_ms = settings.login_life_ms();
    match login.on.as_ref().ok_or_else(|| invalid("the sign-in request has no target"))? {
        LogInOn::Device(id) => {
            let device = draft.state.by_id::<Device>(*id).filter(|device| !device.revoked);
            let device = device.ok_or_else(|| not_found("device", id))?;
            if device.disabled {
                return Err(denied("this device is disabled"));
            }
            enrol::not_held(draft, *id, device.vouched_epoch)?;
            if device.phone.is_some() {
                phone::check_renewal(draft, &device, &user)?;
            }
            row.device = Some(*id);
        }
        LogInOn::NewDevice(new) => row.device = Some(enrol_device(draft, &user, settings, new)?),
        LogInOn::NewPhone(new) => row.device = Some(phone::add_by_login(draft, &user, settings, row.login_ms, new)?),
        on @ (LogInOn::Api(secret_sha256) | LogInOn::Own(secret_sha256)) => {
            let has_role = draft.state.roles_in(&row, &user).any(|role| role != AdminRole::Unspecified);
            if !has_role && matches!(on, LogInOn::Api(_)) {
                return Err(denied(format!("the user `{}` has no administrator role", user.user_name)));
            }
            check_secret(draft.state, secret_sha256, None)?;
            row.secret_sha256 = secret_sha256.clone();
            life_ms = life_ms.min(ADMIN_LOGIN_MS_MAX);
        }
        LogInOn::Portal(browser) => {
            let group = draft.state.by_id::<PortalGroup>(browser.group);
            let group = group.ok_or_else(|| not_found("portal group", browser.group))?;
            check_sha256(&browser.code_sha256)?;
            row.browser = Some(browser.clone());
            let others = draft.state.logins_of(user.id()).into_iter().filter(|other| other.browser.is_some());
            others.rev().skip(BROWSER_LOGINS_MAX - 1).for_each(|oldest| end(draft, &oldest));
            life_ms = life_ms.min(group.spec.login_life_ms());
        }
    }
    row.expires_ms = row.login_ms + life_ms;
    if row.expires_ms <= draft.now_ms() {
        return Err(denied("the sign-in timed out: sign in again"));
    }
    let id = put(draft, row, login.refresh_token.is_some())?;
    draft.ids.push(id);
    let sealed = login.refresh_token.clone().map(|value| SealedField { field: REFRESH_TOKEN.to_owned(), value });
    secret::put_fields(draft, Table::Login, sealed.as_slice())
}

fn check_claims(login: &LogIn) -> Result<(), Rejected> {
    let values = login.claims.iter().flat_map(|(name, claim)| claim.values.iter().chain([name]));
    if values.chain(&login.methods).chain(&login.levels).map(String::len).sum::<usize>() > CLAIMS_BYTES_MAX {
        let message = format!("the claims of a sign-in can have at most {CLAIMS_BYTES_MAX} bytes");
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    Ok(())
}

/// Logs in the user of a device that was enrolled with a one-time code.
pub(crate) fn by_code(draft: &mut Draft, device: Id, user: &User) -> Result<(), Rejected> {
    if !draft.state.codes_sign_in(user) {
        return Ok(());
    }
    let now_ms = draft.now_ms();
    let row = Login {
        id: None,
        user: Some(user.id()),
        user_generation: user.generation,
        device: Some(device),
        secret_sha256: Vec::new(),
        login_ms: now_ms,
        expires_ms: now_ms + CODE_LOGIN_MS,
        method: "code".to_owned(),
        checked_ms: 0,
        name: format!("code-{device}"),
        ..Login::default()
    };
    put(draft, row, false).map(drop)
}

/// Stores a login. On a device it replaces any other. If the same user was logged in there, the login keeps its ID, so
/// that open sessions continue.
fn put(draft: &mut Draft, mut row: Login, has_refresh_token: bool) -> Result<Id, Rejected> {
    let others = row.device.map(|device| draft.state.sharing::<Login>(&Shared::Owner(device))).unwrap_or_default();
    for other in others {
        let is_same = (other.user, other.user_generation) == (row.user, row.user_generation);
        let keeps_token = draft.state.secret(Table::Login, other.id(), REFRESH_TOKEN).is_some() && !has_refresh_token;
        if is_same && !keeps_token && other.id().epoch == draft.state.position().epoch {
            row.id = other.id;
        } else {
            end(draft, &other);
        }
    }
    if draft.state.find::<Login>(IndexKey::name(&row.name)).is_some_and(|other| Some(other.id()) != row.id) {
        return Err(Rejected::new(RejectedCode::Conflict, "a sign-in with this name already exists"));
    }
    let id = row.id.unwrap_or_else(|| draft.next_id());
    draft.emit(Event::LoginPut(Login { id: Some(id), ..row }));
    Ok(id)
}

/// Deletes a login. The event's name says whose sessions end: it is the device, or for a browser the user as a principal.
pub(crate) fn end(draft: &mut Draft, login: &Login) {
    super::github::before_logout(draft, login);
    let name = match (&login.browser, login.user) {
        (Some(_), Some(user)) => Principal::User(user).to_string(),
        _ => login.device.map(|device| device.to_string()).unwrap_or_default(),
    };
    draft.emit(Event::Deleted(Deleted { table: Table::Login as u32, id: login.id, name }));
}

fn create_user(draft: &mut Draft, login: &LogIn, settings: &spec::Directory) -> Result<User, Rejected> {
    let fields = login.fields.as_ref().filter(|_| settings.create_users);
    let fields = fields.ok_or_else(|| {
        let (claim, attribute) = (settings.claim(), attribute_name(settings.attribute()));
        denied(format!(
            "directory `{}` has no user whose `{attribute}` is `{}` (claim `{claim}`)",
            settings.name, login.subject
        ))
    })?;
    let mut fields = UserFields { active: true, ..fields.clone() };
    match settings.attribute() {
        UserAttribute::ExternalId => fields.external_id.clone_from(&login.subject),
        UserAttribute::UserName => fields.user_name.clone_from(&login.subject),
    }
    // Whoever was invited under this verified address keeps their groups and permits. From now on, only the ID counts.
    // SAML does not say whether an address is verified.
    let invited = draft.state.find::<User>(IndexKey::scoped(login.directory, &fields.user_name));
    let invited = invited.filter(|user| draft.state.is_local_user(user));
    let is_unclaimed = |user: &User| user.external_id.is_empty() && draft.state.by_id::<Account>(user.id()).is_some();
    if let Some(user) = invited.filter(is_unclaimed).filter(|_| !fields.external_id.is_empty() && !settings.is_saml()) {
        let old = draft.state.identity(HolderKind::User, user.id());
        let user = User { external_id: fields.external_id, version: user.version + 1, ..user };
        draft.emit(Event::UserPut(user.clone()));
        crate::decide::register::arrive(draft, HolderKind::User, user.id(), old.as_ref());
        return Ok(user);
    }
    user::insert(draft, login.directory, &fields)
}

/// The SCIM name of an attribute.
fn attribute_name(attribute: UserAttribute) -> &'static str {
    match attribute {
        UserAttribute::ExternalId => "externalId",
        UserAttribute::UserName => "userName",
    }
}

fn enrol_device(draft: &mut Draft, user: &User, settings: &spec::Directory, new: &NewDevice) -> Result<Id, Rejected> {
    check_sha256(&new.key_sha256)?;
    // A repeated request.
    let known = |device: &Device| device.key_sha256 == new.key_sha256 && !device.revoked && !device.disabled;
    if let Some(device) = draft.state.devices_of(user.id()).filter(|device| device.phone.is_none()).find(known) {
        return Ok(device.id());
    }
    if !settings.enrols(new.by_code) {
        let how =
            if new.by_code && settings.enrol() == Enrolling::Browser { "a sign-in with a code" } else { "a sign-in" };
        return Err(denied(format!(
            "directory `{}` does not let {how} enrol a new device: ask an administrator for a one-time code",
            user.directory.and_then(|id| draft.state.by_id::<Directory>(id)).unwrap_or_default().name
        )));
    }
    let name = if new.name.is_empty() { "unnamed" } else { &new.name };
    check_device_name(name)?;
    let unapproved = device_approval::is_needed(draft.state, user)?;
    let id = draft.next_id();
    let enrolled_ms = draft.now_ms();
    draft.emit(Event::DevicePut(Device {
        id: Some(id),
        user: Some(user.id()),
        name: name.to_owned(),
        key_sha256: new.key_sha256.clone(),
        generation: 1,
        enrolled_ms,
        unapproved,
        ..Device::default()
    }));
    Ok(id)
}

pub(crate) fn log_out(draft: &mut Draft, log_out: &LogOut) -> Result<(), Rejected> {
    draft.need_broker()?;
    let login = draft.state.by_id::<Login>(log_out.login).ok_or_else(|| not_found("login", log_out.login))?;
    end(draft, &login);
    login.user.filter(|_| log_out.refused).map_or(Ok(()), |user| sign_out::refused(draft, user))
}

pub(crate) fn log_out_browser(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    draft.need_broker()?;
    let login = draft.state.by_id::<Login>(id).ok_or_else(|| not_found("login", id))?;
    let key = login.browser.ok_or_else(|| invalid("not a portal sign-in"))?.key;
    for login in draft.state.logins_of(login.user.unwrap_or_default()) {
        if login.browser.as_ref().is_some_and(|browser| browser.key == key) {
            end(draft, &login);
        }
    }
    Ok(())
}

pub(crate) fn confirm(draft: &mut Draft, confirm: &ConfirmLogins) -> Result<(), Rejected> {
    draft.need_broker()?;
    let now_ms = draft.now_ms();
    for confirmed in &confirm.logins {
        // The user may have signed in again in the meantime, with another refresh token.
        let login = draft.state.by_id::<Login>(confirmed.login).filter(|login| login.name == confirmed.name);
        let Some(login) = login else { continue };
        if !super::github::recheck(draft, &login, confirmed)? {
            continue;
        }
        if login.method != Login::GITHUB || confirmed.github.is_some() {
            draft.put_quiet(&Login { checked_ms: now_ms, ..login });
        }
        let stored = draft.state.secret(Table::Login, confirmed.login, REFRESH_TOKEN);
        if let (Some(secret), Some(value)) = (stored, &confirmed.refresh_token)
            && draft.state.newest_key(value.scope).is_some_and(|key| key.number == value.key)
        {
            draft.put_quiet(&Secret { value: value.clone(), ..secret });
        }
    }
    Ok(())
}

pub(crate) fn ask_code(draft: &mut Draft, ask: &AskLoginCode) -> Result<(), Rejected> {
    draft.need_broker()?;
    check_sha256(&ask.code_sha256)?;
    let now_ms = draft.now_ms();
    if draft.state.count(Table::LoginCode) >= LOGIN_CODES_MAX {
        // They are also deleted regularly.
        let over: Vec<LoginCode> = draft.state.rows::<LoginCode>().filter(|code| code.expires_ms <= now_ms).collect();
        over.iter().for_each(|code| draft.delete_quiet(Table::LoginCode, code.key()));
    }
    if draft.state.count(Table::LoginCode) >= LOGIN_CODES_MAX {
        return Err(Rejected::new(RejectedCode::Limit, "too many sign-ins are in progress: try again later"));
    }
    if draft.state.row::<LoginCode>(&ask.code_sha256).is_some_and(|code| code.expires_ms > now_ms) {
        return Err(Rejected::new(RejectedCode::Conflict, "the code is already in use"));
    }
    draft.put_quiet(&LoginCode {
        code_sha256: ask.code_sha256.clone(),
        request: ask.request.clone(),
        expires_ms: now_ms + LOGIN_CODE_MS,
        answer: None,
    });
    Ok(())
}

pub(crate) fn answer_code(draft: &mut Draft, given: &AnswerLoginCode) -> Result<(), Rejected> {
    draft.need_broker()?;
    let code = draft.state.row::<LoginCode>(&given.code_sha256).filter(|code| code.expires_ms > draft.now_ms());
    let code = code.filter(|code| code.answer.is_none());
    let code = code.ok_or_else(|| Rejected::new(RejectedCode::NotFound, "the code has expired or was already used"))?;
    draft.put_quiet(&LoginCode { answer: Some(given.answer.clone()), ..code });
    Ok(())
}

pub(crate) fn set_group_role(draft: &mut Draft, set: &SetGroupRole) -> Result<(), Rejected> {
    draft.need(Permission::Own)?;
    let role = AdminRole::try_from(set.role).ok().filter(|role| *role != AdminRole::Lead);
    let role = role.ok_or_else(|| invalid("unknown role"))?;
    if role == AdminRole::Owner {
        return Err(invalid(
            "the role `owner` cannot be given to a group: anyone who controls the directory would own the cluster",
        ));
    }
    let mut group = draft.state.by_id::<Group>(set.group).ok_or_else(|| not_found("group", set.group))?;
    if group.disabled && role != AdminRole::Unspecified {
        return Err(invalid("a disabled group cannot have a role: enable it first"));
    }
    if group.directory.is_none() {
        if role == AdminRole::Unspecified {
            return Ok(());
        }
        group = local_group::into_local(draft, group)?;
    }
    let directory = group.directory.and_then(|id| draft.state.by_id::<Directory>(id)).unwrap_or_default();
    if let Some(maker) = directory.token_maker.filter(|maker| !maker.is_owner && role != AdminRole::Unspecified) {
        let (name, maker) = (directory.name, maker.name);
        let message = format!(
            "the SCIM token of directory `{name}` was created by `{maker}`, who could then create administrators: \
             replace it with `selvedge directory create {name}` first"
        );
        return Err(Rejected::new(RejectedCode::Conflict, message));
    }
    if group.role() != role {
        draft.emit(Event::GroupPut(Group { role: role as i32, ..group }));
    }
    Ok(())
}

pub(crate) fn denied(why: impl Into<String>) -> Rejected {
    Rejected::new(RejectedCode::Forbidden, why)
}

impl State {
    /// The user whom a directory's identity provider means by `subject`, if it is known.
    ///
    /// **Errors** if that is ambiguous, or could be an e-mail address: addresses change hands.
    pub fn user_of(&self, directory: &Directory, subject: &str) -> Result<Option<User>, Rejected> {
        let settings = directory.login.as_deref().cloned().unwrap_or_default();
        let claim = settings.claim();
        if subject.is_empty() || subject.contains('@') {
            return Err(denied(format!(
                "the claim `{claim}` must be a permanent user ID, but it is empty or an e-mail address"
            )));
        }
        match settings.attribute() {
            UserAttribute::UserName => Ok(self.find(IndexKey::scoped(directory.id(), subject))),
            UserAttribute::ExternalId => {
                let mut users = self.sharing::<User>(&Shared::External(directory.id(), subject.to_owned()));
                if users.len() > 1 {
                    return Err(denied(format!("several users have the `externalId` `{subject}`")));
                }
                Ok(users.pop())
            }
        }
    }

    /// Returns true unless the user's directory restricts one-time codes to enrolling the device. GitHub directories do: nothing
    /// could check the membership behind such a login.
    pub fn codes_sign_in(&self, user: &User) -> bool {
        let provider = user.directory.and_then(|id| self.by_id::<Directory>(id)?.login);
        let signs_in = |provider: &spec::Directory| {
            provider.codes() == Codes::SignIn || (self.replays_tail && provider.codes == 0)
        };
        provider.is_none_or(|provider| signs_in(&provider) && !provider.is_github())
    }

    /// The login on a device.
    pub fn login_on(&self, device: Id) -> Option<Login> {
        self.sharing::<Login>(&Shared::Owner(device)).pop()
    }

    /// A user's logins.
    pub fn logins_of(&self, user: Id) -> Vec<Login> {
        self.sharing(&Shared::Owner(user))
    }
}
