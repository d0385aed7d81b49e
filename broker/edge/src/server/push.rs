//! What ends are sent without asking: certificate authorities, brokers, knock keys, logins, posture, rules.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use selvedge_domain::State;
use selvedge_domain::agent::SiteRules;
use selvedge_domain::rows::{self, DeviceFacts};
use selvedge_domain::spec::CLIENT;
use selvedge_domain::state::{Table, TableSnapshot};
use selvedge_proto::broker_list;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Broker, BrokerList, Brokers, KnockKeys, LoginStatus};
use selvedge_proto::identity::{Kind, Phase};

use super::knock;
use crate::registry::ends::End;
use crate::roles::{agents, branding, portal_settings, posture};
use crate::{Edge, told};

/// How often a list is signed again, so that ends see that it is current.
const LIST_INTERVAL: Duration = Duration::from_secs(600);
/// Pause after a change of the brokers, so that changes in quick succession are sent together.
const LIST_PAUSE: Duration = Duration::from_millis(100);

/// The brokers that serve ends, according to a state.
pub fn broker_list(state: &State, now_ms: u64) -> BrokerList {
    BrokerList { position: Some(told::position(state.position())), time_ms: now_ms, brokers: brokers(state) }
}

fn brokers(state: &State) -> Vec<Broker> {
    let serving = state.rows::<rows::Broker>().filter(|broker| !broker.removed && !broker.edge.is_empty());
    serving.map(|broker| told::broker(state, broker)).collect()
}

impl Edge {
    /// Adopts another broker's signed list if it is newer than this broker's, unless lists are signed here.
    pub(crate) fn take_list(&self, told: Brokers) {
        if self.issuer.is_some() {
            return;
        }
        let age = |brokers: &Brokers| {
            let list = BrokerList::decode(&*brokers.list).unwrap_or_default();
            broker_list::order(list.position.as_ref(), list.time_ms)
        };
        // A stolen broker may have signed a position far ahead.
        let is_distrusted = |known: &Brokers| {
            known.signer != told.signer && broker_list::verify(&self.anchors, known, self.ground.now_ms()).is_err()
        };
        let is_newer = |known: &Option<Brokers>| {
            known.as_ref().is_none_or(|known| age(known) < age(&told) || is_distrusted(known))
        };
        if !is_newer(&self.brokers.borrow()) {
            return;
        }
        if let Err(error) = broker_list::verify(&self.anchors, &told, self.ground.now_ms()) {
            return tracing::warn!(%error, "rejected a broker list");
        }
        self.brokers.send_if_modified(|known| {
            // Another list may have arrived meanwhile.
            let newer = is_newer(known);
            if newer {
                *known = Some(told.clone());
            }
            newer
        });
    }
}

/// Signs a new list whenever the brokers or the signing authority change. Without an issuer, this broker
/// gets its list from others.
pub(crate) async fn keep_list(edge: Arc<Edge>) {
    let Some(issuer) = edge.issuer.clone() else { return };
    let mut states = edge.ground.subscribe();
    let mut last_ms = 0;
    let mut authorities = issuer.anchors().changes();
    let mut last_authority = 0;
    // Outside the loop, which every tick of the cluster wakes.
    let mut refresh = tokio::time::interval_at(tokio::time::Instant::now() + LIST_INTERVAL, LIST_INTERVAL);
    refresh.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut signed: Option<Vec<Broker>> = None;
    loop {
        let state = states.borrow_and_update().clone();
        // Ends judge certificates by the list's time, so it must not stay ahead after a rewind.
        let time_ms = edge.ground.now_ms();
        if time_ms < std::mem::replace(&mut last_ms, time_ms) {
            signed = None;
        }
        let authority = issuer.anchors().signing_serial();
        if authority != std::mem::replace(&mut last_authority, authority) {
            signed = None;
        }
        let now = brokers(&state);
        if signed.as_ref() != Some(&now) {
            let list = BrokerList { brokers: now.clone(), ..broker_list(&state, edge.ground.now_ms()) }.encode_to_vec();
            match issuer.sign_list(&list) {
                Ok((signature, signer)) => {
                    edge.brokers.send_replace(Some(Brokers { list, signature, signer }));
                    signed = Some(now);
                }
                Err(error) => tracing::error!(%error, "cannot sign the broker list"),
            }
        }
        // Release the state now: whoever holds an old one has to free everything that has changed since.
        drop(state);
        tokio::select! {
            _ = refresh.tick() => signed = None,
            Ok(()) = authorities.changed() => {}
            changed = states.changed() => {
                if changed.is_err() {
                    return;
                }
                tokio::time::sleep(LIST_PAUSE).await;
            }
        }
    }
}

/// What an end was last sent, so that it is sent only changes.
#[derive(Default)]
pub(crate) struct Told {
    /// The order of the history.
    authorities: Option<(u64, Phase, u64, u64)>,
    keys: Option<(Vec<u8>, u64)>,
    login: Option<LoginStatus>,
    organisation: Option<TableSnapshot>,
    /// The posture profiles, and the number and time of the device's last report.
    posture: Option<(TableSnapshot, (u64, u64))>,
    rules: Option<Arc<SiteRules>>,
    settings: Option<portal_settings::Sent>,
}

impl Told {
    /// Sends the history of the certificate authorities, if it has changed.
    pub(crate) fn refresh_authorities(&mut self, edge: &Edge, end: &End) {
        if let Some(history) = edge.anchors.authorities().filter(|history| self.authorities != Some(history.order())) {
            self.authorities = Some(history.order());
            end.send(Out::Authorities(history.to_bytes()));
        }
    }

    /// Sends knock keys if the day or the secret has changed.
    fn refresh_keys(&mut self, edge: &Edge, end: &End) {
        let now_ms = edge.ground.now_ms();
        let secret = edge.ground.state().cluster().map(|row| row.knock_secret).unwrap_or_default();
        let key = (secret, now_ms / knock::DAY_MS);
        if !key.0.is_empty() && self.keys.as_ref() != Some(&key) {
            end.send(Out::KnockKeys(KnockKeys { keys: knock::keys_at(&key.0, now_ms) }));
            self.keys = Some(key);
        }
    }

    /// Tells a client about the organisation, if that has changed.
    fn refresh_branding(&mut self, edge: &Edge, end: &End) {
        if end.kind() != Kind::Client {
            return;
        }
        let state = edge.ground.state();
        let current = state.snapshot_of(Table::Organisation);
        if !self.organisation.as_ref().is_some_and(|told| told.is_same(&current)) {
            self.organisation = Some(current);
            end.send(Out::Branding(branding::told(&state)));
        }
    }

    /// Tells a client who is logged in, if that has changed.
    fn refresh_login(&mut self, edge: &Edge, end: &End) {
        if end.kind() != Kind::Client {
            return;
        }
        let status =
            end.caller.as_ref().and_then(|caller| caller.login_status(&edge.ground.state(), edge.ground.now_ms()));
        let status = status.unwrap_or_default();
        if self.login.as_ref() != Some(&status) {
            end.send(Out::LoginStatus(status.clone()));
            self.login = Some(status);
        }
    }

    /// Tells a client what is known about its device, if that or the posture profiles have changed.
    fn refresh_posture(&mut self, edge: &Edge, end: &End) {
        if end.kind() != Kind::Client {
            return;
        }
        let state = edge.ground.state();
        let last = state.row::<DeviceFacts>(&DeviceFacts::key_of(end.subject, CLIENT)).unwrap_or_default();
        let (profiles, report) = (state.snapshot_of(Table::Posture), (last.number, last.at_ms));
        if !self.posture.as_ref().is_some_and(|told| told.0.is_same(&profiles) && told.1 == report) {
            self.posture = Some((profiles, report));
            end.send(Out::Posture(posture::told(&state, end.subject, edge.ground.now_ms())));
        }
    }

    /// Sends an agent its rules, if they have changed.
    fn refresh_rules(&mut self, edge: &Edge, end: &End) {
        if end.kind() == Kind::Agent {
            agents::tell(edge, end, &mut self.rules);
        }
    }

    /// Sends a portal its settings, if they have changed.
    fn refresh_settings(&mut self, edge: &Edge, end: &End) {
        if end.kind() == Kind::Web {
            portal_settings::tell(edge, end, &mut self.settings);
        }
    }

    /// Sends whatever has changed.
    pub(crate) fn refresh(&mut self, edge: &Edge, end: &End) {
        self.refresh_keys(edge, end);
        self.refresh_branding(edge, end);
        self.refresh_login(edge, end);
        self.refresh_posture(edge, end);
        self.refresh_rules(edge, end);
        self.refresh_settings(edge, end);
    }
}
