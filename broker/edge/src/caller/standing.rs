//! Whether an end with a proven certificate is still valid, and whose permissions apply.
//!
//! Looked up in the state by ID and serial number: after each handshake, at each `Open`, and when a change affects a
//! session.

use std::net::IpAddr;

use selvedge_broker_audit::{Initiator, Party};
use selvedge_domain::command::Subject;
use selvedge_domain::limits::CODE_LOGIN_MS;
use selvedge_domain::policy::{Claimed, Context, Principal};
use selvedge_domain::rows::{
    self, AuthorityStanding, Certificate, Device, EnrolKind, Ephemeral, Gateway, JoinRule, PortalToken, Site, User,
    WebApplication, Workload,
};
use selvedge_domain::state::{IndexKey, Table};
use selvedge_domain::{Id, State};
use selvedge_proto::control::{LoginGrant, LoginStatus};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::grant;
use selvedge_proto::identity::{Anchors, Kind, Peer};
use serde::{Deserialize, Serialize};

/// Why an end is refused. A closed set, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// The ID does not exist, or has not reached this broker yet.
    Unknown,
    /// The certificate's serial number is not in the log, or has not reached this broker yet.
    CertificateUnknown,
    /// The end or its certificate was revoked.
    Revoked,
    /// Disabled by an administrator, who can enable it again.
    Disabled,
    /// Held since the cluster was restored: nobody has vouched for it.
    Restored,
    /// The certificate has an older generation than its subject.
    Superseded,
    /// The certificate has expired.
    Expired,
    /// This kind of end is not served here.
    WrongKind,
    /// The cluster has lost history, and admits nobody.
    RolledBack,
    /// The authority that signed the certificate was replaced. The machine can exchange the certificate.
    AuthorityRetired,
    /// The authority that signed the certificate has expired, until an administrator renews it.
    AuthorityExpired,
}

impl Unfit {
    /// The label in metrics and audit records.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown_id",
            Self::CertificateUnknown => "unknown_certificate",
            Self::Revoked => "revoked",
            Self::Disabled => "disabled",
            Self::Restored => "restored",
            Self::Superseded => "superseded",
            Self::Expired => "expired",
            Self::WrongKind => "wrong_kind",
            Self::RolledBack => "rolled_back",
            Self::AuthorityRetired => "authority_retired",
            Self::AuthorityExpired => "authority_expired",
        }
    }

    /// Returns true if a later state may allow the end: its enrolment may not have reached this broker yet.
    pub(crate) fn may_pass(self) -> bool {
        matches!(self, Self::Unknown | Self::CertificateUnknown)
    }
}

/// The kind that the certificates of what was enrolled name.
pub fn certificate_kind(kind: EnrolKind) -> Option<Kind> {
    match kind {
        EnrolKind::Device => Some(Kind::Client),
        EnrolKind::Workload => Some(Kind::Workload),
        EnrolKind::Connector => Some(Kind::Connector),
        EnrolKind::Gateway => Some(Kind::Gateway),
        EnrolKind::Agent => Some(Kind::Agent),
        EnrolKind::Portal => Some(Kind::Web),
        EnrolKind::Broker => Some(Kind::Broker),
        EnrolKind::Unspecified => None,
    }
}

/// The device, workload or machine that a certificate's kind and ID stand for.
pub fn subject_of(kind: Kind, id: Id) -> Option<Subject> {
    EnrolKind::WITH_ID.into_iter().find(|enrolled| certificate_kind(*enrolled) == Some(kind))?.subject(id)
}

/// Checks that an end may have a control stream.
pub(crate) fn check_stream(state: &State, peer: &Peer, now_ms: u64) -> Result<Id, Unfit> {
    // First, because an emergency rotation also deletes certificates, whose holders must keep their identities.
    check_authority(state, peer, now_ms)?;
    check(state, peer, now_ms)
}

/// Checks the authority that signed an end's certificate.
pub(crate) fn check_authority(state: &State, peer: &Peer, now_ms: u64) -> Result<(), Unfit> {
    match authority_standing(state, peer) {
        AuthorityStanding::Trusted { expires_ms } if expires_ms <= now_ms => Err(Unfit::AuthorityExpired),
        AuthorityStanding::Trusted { .. } => Ok(()),
        AuthorityStanding::Retired | AuthorityStanding::Compromised => Err(Unfit::AuthorityRetired),
        AuthorityStanding::Unknown => Err(Unfit::CertificateUnknown),
    }
}

fn authority_standing(state: &State, peer: &Peer) -> AuthorityStanding {
    let standing = state.authority_standing(peer.authority);
    // An ephemeral identity keeps its streams when it gets a certificate from the successor.
    let renewed = (standing == AuthorityStanding::Retired).then(|| ephemeral(state, peer)).flatten();
    renewed.filter(|it| it.knows.is_some()).map_or(standing, |it| state.authority_standing(it.authority))
}

/// Checks an end's ID, generation and certificate, whichever authority signed it.
pub fn check(state: &State, peer: &Peer, now_ms: u64) -> Result<Id, Unfit> {
    if state.rolled_back_ms().is_some() {
        return Err(Unfit::RolledBack);
    }
    let id: Id = peer.id.id().parse().map_err(|_| Unfit::Unknown)?;
    let found = state.enrolled(subject_of(peer.id.kind(), id).ok_or(Unfit::WrongKind)?);
    if peer.id.kind() == Kind::Client && state.by_id::<Device>(id).is_some_and(|row| row.disabled && !row.revoked) {
        return Err(Unfit::Disabled);
    }
    // This broker has seen the device's enrolment, so it was deleted, which requires a revocation.
    if peer.id.kind() == Kind::Client && found.is_none() && id.epoch == state.position().epoch && id <= state.position()
    {
        return Err(Unfit::Revoked);
    }
    if found.as_ref().is_some_and(|found| !found.revoked && state.is_held(id, found.vouched_epoch)) {
        return Err(Unfit::Restored);
    }
    let found = found.map(|found| (found.revoked, found.generation));
    check_certificate(state, peer, found, now_ms).map(|()| id)
}

/// The ephemeral identity that a certificate was issued to. Such certificates have no rows of their own.
pub fn ephemeral(state: &State, peer: &Peer) -> Option<Ephemeral> {
    if state.stored(Table::Certificate, peer.serial.as_bytes()).is_some() {
        return None;
    }
    let subject = subject_of(peer.id.kind(), peer.id.id().parse().ok()?)?;
    state.ephemeral(&peer.spki_sha256).filter(|identity| identity.subject == Some(subject))
}

/// Checks a certificate, given whether the state has its subject as revoked, and the subject's generation.
pub fn check_certificate(state: &State, peer: &Peer, found: Option<(bool, u64)>, now_ms: u64) -> Result<(), Unfit> {
    let (revoked, generation) = found.ok_or(Unfit::Unknown)?;
    if revoked {
        return Err(Unfit::Revoked);
    }
    // A stream or session outlives the certificate that it began with, for as long as the identity is renewed.
    match ephemeral(state, peer) {
        Some(identity) if identity.generation != generation => return Err(Unfit::Superseded),
        Some(identity) if identity.id().epoch < state.position().epoch => return Err(Unfit::CertificateUnknown),
        Some(identity) if identity.expires_ms <= now_ms => return Err(Unfit::Expired),
        Some(_) => return Ok(()),
        None => {}
    }
    let row: Certificate = state.row(peer.serial.as_bytes()).ok_or(Unfit::CertificateUnknown)?;
    if row.revoked {
        return Err(Unfit::Revoked);
    }
    if row.subject != peer.id.to_string() || row.key_sha256 != peer.spki_sha256 {
        return Err(Unfit::CertificateUnknown);
    }
    if row.generation != generation {
        return Err(Unfit::Superseded);
    }
    if row.not_after_ms.min(peer.not_after_ms) <= now_ms {
        return Err(Unfit::Expired);
    }
    Ok(())
}

/// Where a caller at a portal is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Visiting {
    pub(crate) group: Id,
    /// The public host name that it asks for.
    pub(crate) hostname: String,
    pub(crate) credential: Credential,
}

/// What a caller at a portal has shown.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Credential {
    Login(Id),
    Token(Id),
    /// Nothing; the open path is as the application lists it.
    OpenPath(String),
}

/// A verified login grant of the device that presents it, or the login of a browser.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Login {
    pub(crate) user: Id,
    generation: u64,
    epoch: u32,
    login_ms: u64,
    expires_ms: u64,
    /// The login in the state; none in grants from before it had them.
    id: Option<Id>,
}

impl Login {
    /// The first grant that belongs to this cluster, this device and this key.
    pub(crate) fn of(
        state: &State,
        grants: &[Vec<u8>],
        peer: &Peer,
        anchors: &Anchors,
        now_ms: u64,
    ) -> Option<(Self, LoginGrant)> {
        grants.iter().take(GRANTS_MAX).find_map(|bytes| {
            let grant = grant::verify(bytes, anchors, now_ms)
                .inspect_err(|error| tracing::debug!(%error, "rejected a login grant"))
                .ok()?;
            let ours = grant.device == peer.id.id() && grant.device_key_sha256 == peer.spki_sha256;
            let login = Self {
                user: grant.user.parse().ok()?,
                generation: grant.user_generation,
                epoch: grant.epoch,
                login_ms: grant.login_ms,
                expires_ms: grant.expires_ms,
                id: if grant.login.is_empty() { None } else { Some(grant.login.parse().ok()?) },
            };
            // The keys of a retired authority survive in old backups, so its signature alone proves nothing.
            let device: Id = grant.device.parse().ok()?;
            let is_in_state = match login.id {
                Some(id) => state.by_id::<rows::Login>(id).is_some_and(|row| {
                    row.device == Some(device) && row.user_generation == login.generation && id.epoch == login.epoch
                }),
                None => state.by_id::<Device>(device).is_some_and(|row| login.came_with_enrolment(state, &row)),
            };
            (ours && (is_in_state || grant::has_trusted_signer(bytes, anchors))).then_some((login, grant))
        })
    }

    /// A login that was found in the state.
    pub(crate) fn in_state(row: &rows::Login) -> Self {
        Self {
            user: row.user.unwrap_or_default(),
            generation: row.user_generation,
            epoch: row.id().epoch,
            login_ms: row.login_ms,
            expires_ms: row.expires_ms,
            id: row.id,
        }
    }

    /// At rules version 1, a login has no row: it follows from the device's enrolment. The user's generation at that
    /// time is not recorded, so only the first one proves that they have not been signed out since.
    fn came_with_enrolment(&self, state: &State, device: &Device) -> bool {
        state.cluster().and_then(|cluster| cluster.version_1_until).is_some_and(|until| device.id() <= until)
            && device.user == Some(self.user)
            && self.generation == 1
            && self.epoch == device.id().epoch
            && self.login_ms <= device.enrolled_ms
            && self.expires_ms <= device.enrolled_ms.saturating_add(CODE_LOGIN_MS)
    }

    /// Checks that the login is still valid.
    fn check(&self, state: &State, now_ms: u64) -> Result<(), SessionCode> {
        let user = state.by_id::<User>(self.user).ok_or(SessionCode::Revoked)?.at(now_ms);
        if !user.is_enabled() || user.generation != self.generation {
            return Err(SessionCode::Revoked);
        }
        let is_valid = self.times(state).is_some_and(|times| times.expires_ms > now_ms);
        // A login from an earlier epoch is void; logging in again is all it takes.
        if is_valid && self.epoch == state.position().epoch { Ok(()) } else { Err(SessionCode::Reauthenticate) }
    }

    /// When the user logged in, and when that ends; `None` if the login has ended. The state is right: since the grant
    /// was signed, the user may have logged in again or logged out.
    fn times(&self, state: &State) -> Option<Times> {
        let signed = Times { login_ms: self.login_ms, expires_ms: self.expires_ms };
        let Some(id) = self.id else { return Some(signed) };
        match state.by_id::<rows::Login>(id) {
            Some(row) => {
                (row.user == Some(self.user)).then_some(Times { login_ms: row.login_ms, expires_ms: row.expires_ms })
            }
            // This broker has not applied the login yet.
            None => (state.position() < id).then_some(signed),
        }
    }
}

#[derive(Clone, Copy)]
struct Times {
    login_ms: u64,
    expires_ms: u64,
}

/// Maximum number of grants read from one hello.
pub(crate) const GRANTS_MAX: usize = 4;

/// Whose permissions apply, and what they are judged by: everything about the caller that a session keeps.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Caller {
    pub(crate) peer: Peer,
    pub(crate) principal: Principal,
    pub(crate) device: Option<Id>,
    pub(crate) login: Option<Login>,
    pub(crate) source: IpAddr,
    /// Country of the source address, if it is known.
    pub(crate) country: Option<String>,
    /// Operating system that the client reports.
    pub(crate) platform: Option<String>,
    /// Set if the presenter is a gateway.
    pub(crate) behind: Option<Behind>,
    /// Set for a browser or program at a portal.
    pub(crate) visiting: Option<Visiting>,
    /// The interface from which the client says that it has forwarded the connection.
    #[serde(default)]
    pub(crate) forwarded: Option<String>,
    /// The connector group whose exit the request is to go through.
    #[serde(default)]
    pub(crate) exit: Option<Id>,
}

/// Identifies a principal together with its sign-in, token or address behind a gateway.
#[derive(PartialEq, Eq)]
pub(crate) struct CallerKey {
    principal: Principal,
    login: Option<(Option<Id>, u64, u32)>,
    behind: Option<Option<IpAddr>>,
    token: Option<Id>,
}

/// Where a workload behind a gateway is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Behind {
    pub(crate) site: Id,
    /// Its address there; `None` for the gateway itself.
    pub(crate) address: Option<IpAddr>,
}

impl Caller {
    /// The caller on a client's or workload's control stream. A client without a login has no permissions of its own,
    /// and a gateway has those of a workload that does not exist.
    pub(crate) fn new(state: &State, peer: &Peer, subject: Id, login: Option<Login>, source: IpAddr) -> Option<Self> {
        let mut behind = None;
        let (principal, device) = match peer.id.kind() {
            Kind::Client => (Principal::User(login.as_ref()?.user), Some(subject)),
            Kind::Workload => (Principal::Workload(subject), None),
            Kind::Gateway => {
                behind = Some(Behind { site: state.by_id::<Gateway>(subject)?.site, address: None });
                (Principal::Workload(Id::default()), None)
            }
            _ => return None,
        };
        Some(Self {
            peer: peer.clone(),
            principal,
            device,
            login,
            source: source.to_canonical(),
            country: None,
            platform: None,
            behind,
            visiting: None,
            forwarded: None,
            exit: None,
        })
    }

    /// The same caller through the exit of a connector group. Only clients have exits, and an unknown group matches nothing.
    pub(crate) fn through_exit(self, state: &State, group: &str) -> Self {
        let is_client = matches!(self.peer.id.kind(), Kind::Client | Kind::Workload);
        let group = state.find::<rows::ConnectorGroup>(IndexKey::name(group)).filter(|_| is_client);
        Self { exit: Some(group.map(|row| row.id()).unwrap_or_default()), ..self }
    }

    /// Checks that certificate, login and token are still valid in this state.
    pub(crate) fn check(&self, state: &State, now_ms: u64) -> Result<(), SessionCode> {
        match check(state, &self.peer, now_ms) {
            Ok(_) => {}
            Err(Unfit::Expired) => return Err(SessionCode::Reauthenticate),
            Err(_) => return Err(SessionCode::Revoked),
        }
        self.check_phone(state, now_ms)?;
        match self.token_until_ms(state).min(self.authority_until_ms(state)) {
            0 => Err(SessionCode::Revoked),
            until_ms if until_ms <= now_ms => Err(SessionCode::Reauthenticate),
            _ => self.login.as_ref().map_or(Ok(()), |login| login.check(state, now_ms)),
        }
    }

    /// The ID of the token that the caller has shown at a portal.
    pub(crate) fn token(&self) -> Option<Id> {
        match self.visiting.as_ref()?.credential {
            Credential::Token(id) => Some(id),
            Credential::Login(_) | Credential::OpenPath(_) => None,
        }
    }

    /// 0 if the caller's token is void, and the end of time if it has shown none.
    fn token_until_ms(&self, state: &State) -> u64 {
        let until_ms = |id| state.by_id::<PortalToken>(id).map_or(0, |token| token.valid_until_ms(state));
        self.token().map_or(u64::MAX, until_ms)
    }

    /// 0 if the authority of the caller's certificate is compromised. A session outlives a planned rotation.
    fn authority_until_ms(&self, state: &State) -> u64 {
        match authority_standing(state, &self.peer) {
            AuthorityStanding::Trusted { expires_ms } => expires_ms,
            AuthorityStanding::Retired => u64::MAX,
            AuthorityStanding::Compromised | AuthorityStanding::Unknown => 0,
        }
    }

    /// A hash of what must stay the same for a session that began at this time to be resumed.
    pub(crate) fn binding(&self, started_ms: u64) -> Vec<u8> {
        let CallerKey { principal, login, behind, token } = self.key();
        let same = (principal, login, behind, token, started_ms);
        selvedge_domain::sha256(&[serde_json::json!(same).to_string().as_bytes()]).to_vec()
    }

    pub(crate) fn key(&self) -> CallerKey {
        CallerKey {
            principal: self.principal,
            login: self.login.as_ref().map(|login| (login.id, login.generation, login.epoch)),
            behind: self.behind.map(|behind| behind.address),
            token: self.token(),
        }
    }

    /// No verdict about this caller is valid for longer.
    pub(crate) fn good_until_ms(&self, state: &State) -> u64 {
        let login_ms = |login: &Login| login.times(state).map_or(0, |times| times.expires_ms);
        let identity_ms = ephemeral(state, &self.peer).map_or(self.peer.not_after_ms, |identity| identity.expires_ms);
        let identity_ms = identity_ms.min(self.authority_until_ms(state));
        self.login.as_ref().map_or(u64::MAX, login_ms).min(identity_ms).min(self.token_until_ms(state))
    }

    /// The identity of a workload that has joined by a rule. A portal's claims say nothing about its callers.
    fn joined(&self, state: &State) -> Option<Ephemeral> {
        (self.peer.id.kind() == Kind::Workload).then(|| ephemeral(state, &self.peer)).flatten()
    }

    /// What the user of a client may be told about the login; `None` if it is not valid.
    pub(crate) fn login_status(&self, state: &State, now_ms: u64) -> Option<LoginStatus> {
        let login = self.login.as_ref()?;
        login.check(state, now_ms).ok()?;
        let user: User = state.by_id(login.user)?;
        let directory = user.directory.and_then(|id| state.by_id::<rows::Directory>(id));
        Some(LoginStatus {
            user_name: user.user_name,
            directory: directory.map(|directory| directory.name).unwrap_or_default(),
            expires_ms: login.times(state)?.expires_ms,
        })
    }

    pub(crate) fn context(&self, state: &State, now_ms: u64, broker_region: &str, program: Option<String>) -> Context {
        // A portal cannot know more about a phone's flow than its packets show.
        let is_phone = self.phone().is_some();
        let program = program.filter(|_| !is_phone);
        let mut context = Context {
            now_ms,
            broker_region: broker_region.to_owned(),
            auth_time_ms: self.login.as_ref().and_then(|login| login.times(state)).map(|times| times.login_ms),
            source: Some(self.source),
            country: self.country.clone(),
            client_type: match (self.device, &self.visiting) {
                (Some(_), _) if is_phone => selvedge_domain::phone::CLIENT_TYPE,
                (Some(_), _) => "client",
                (None, Some(_)) => "browser",
                (None, None) => "workload",
            }
            .to_owned(),
            claimed: Some(Claimed { program, platform: self.platform.clone() })
                .filter(|claimed| *claimed != Claimed::default()),
            claims: self.joined(state).map(Ephemeral::claims).unwrap_or_default(),
            forwarded: self.forwarded.is_some() && !is_phone,
            exit: self.exit,
            ..Context::default()
        };
        if self.token().is_some() {
            return context.with_token(state, self.principal);
        }
        if let Principal::User(user) = self.principal {
            let login = self.login.as_ref().and_then(|login| state.by_id::<rows::Login>(login.id?));
            context.approvals = state.approvals_of(user, now_ms);
            context = context.with_login(state, user, login).with_device(state, self.device);
        }
        context.with_unreported()
    }

    /// Describes the caller for audit records.
    pub(crate) fn party(&self, state: &State) -> Party {
        let mut directory = None;
        let (initiator, name) = match self.principal {
            Principal::User(id) => {
                let user = state.by_id::<User>(id);
                directory = user.as_ref().and_then(|user| state.by_id::<rows::Directory>(user.directory?));
                (Initiator::Person, user.map(|user| user.user_name))
            }
            Principal::Workload(id) => (Initiator::Workload, state.by_id::<Workload>(id).map(|row| row.name)),
            Principal::Device(id) => (Initiator::Device, state.by_id::<Device>(id).map(|row| row.name)),
            Principal::Anonymous(id) => {
                (Initiator::Web, state.by_id::<WebApplication>(id).map(|row| format!("anonymous ({})", row.spec.name)))
            }
        };
        let initiator = if self.visiting.is_some() { Initiator::Web } else { initiator };
        let site = self.behind.and_then(|behind| state.by_id::<Site>(behind.site)).map(|site| site.name);
        let address = self.behind.and_then(|behind| behind.address).map(|address| address.to_string());
        let name = name.or_else(|| Some(format!("unknown ({} at {})", address.as_ref()?, site.as_ref()?)));
        let joined = self.joined(state).and_then(|joined| Some((state.by_id::<JoinRule>(joined.rule)?, joined)));
        let claims = joined.iter().flat_map(|(rule, joined)| joined.notable_claims(rule));
        let party = Party {
            claims: claims.map(|(name, value)| (name, selvedge_broker_audit::clipped(&value))).collect(),
            join_rule: joined.as_ref().map(|(rule, _)| rule.spec.name.clone()).unwrap_or_default(),
            initiator: if self.behind.is_some() { Initiator::Gateway } else { initiator },
            site: site.unwrap_or_default(),
            forwarded: self.forwarded.clone(),
            address: address.unwrap_or_default(),
            principal: self.principal.to_string(),
            name: name.unwrap_or_default(),
            presenter: self.shown_presenter(),
            portal: String::new(),
            presenter_name: joined.map_or_else(|| self.presenter_name(state), |(_, joined)| joined.name),
            source: self.source.to_string(),
            platform: self.platform.clone().unwrap_or_default(),
            country: self.country.clone().unwrap_or_default(),
            directory: directory.map(|directory| directory.name).unwrap_or_default(),
            token: self.token().map(|id| id.to_string()).unwrap_or_default(),
            open_path: match &self.visiting {
                Some(Visiting { credential: Credential::OpenPath(path), .. }) => selvedge_broker_audit::clipped(path),
                _ => String::new(),
            },
        };
        let Some(phone) = self.phone() else { return party };
        let presenter_name = state.by_id::<Device>(phone).map_or_else(|| phone.to_string(), |device| device.name);
        Party { portal: party.presenter_name, presenter_name, ..party }
    }
}

impl Caller {
    fn presenter_name(&self, state: &State) -> String {
        let id: Option<Id> = self.peer.id.id().parse().ok();
        let presenter = id.and_then(|id| state.enrolled(subject_of(self.peer.id.kind(), id)?));
        presenter.map(|presenter| presenter.name).unwrap_or_default()
    }
}
