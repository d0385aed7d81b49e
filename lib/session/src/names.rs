//! Which names are private, and what they resolve to.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use selvedge_link::end::stored_brokers;
use selvedge_link::state::State;
use selvedge_proto::control::{BrokerList, QueryAnswer, RecordType, Zones};
use selvedge_proto::outbound::Proxy;
use selvedge_types::name::Host;

use crate::source::Own;
use crate::{Client, Error, Resolved, Scope, Source, Status};

impl Client {
    /// Resolves a host. A name in a zone gets an address made up by the brokers, if the name exists for this user; an
    /// address resolves to itself.
    ///
    /// **Errors**: [`Error::NoSuchName`] for names that are denied or unknown, which look the same; [`Error::Unavailable`]
    /// if no connector serves one that is allowed; [`Error::NotPrivate`] for names left to the machine's own resolver.
    pub async fn resolve(&self, host: &str) -> Result<IpAddr, Error> {
        self.lookup(host, false).await.map(|resolved| resolved.address)
    }

    /// The same, with the number of the IPv4 address if that is wanted.
    pub(crate) async fn lookup(&self, host: &str, wants_number: bool) -> Result<Resolved, Error> {
        let no_such_name = || Error::no_such_name(host);
        let parsed = Host::parse(host).map_err(|_| no_such_name())?;
        let name = match &parsed {
            Host::Address(address) => return Ok(Resolved::at(*address)),
            Host::Name(name) => name,
        };
        if !self.is_private(&parsed).await? {
            return Err(Error::NotPrivate(host.to_owned()));
        }
        let by_own = |own: Arc<Own>| async move { own.resolve(name, wants_number, self.origin()).await };
        self.ask(by_own, |guest| guest.resolve(name, wants_number)).await?.ok_or_else(no_such_name)
    }

    /// Looks up DNS records of a private name through a connector.
    pub async fn query(&self, name: &str, kind: RecordType) -> Result<QueryAnswer, Error> {
        let by_own = |own: Arc<Own>| async move { own.query(name, kind, self.origin()).await };
        self.ask(by_own, |guest| guest.query(name, kind)).await
    }

    /// Returns true if a name in a `pass` zone counts as public after this failed lookup: a broker has said that it does
    /// not exist, or no broker is attached. A slow broker or connector must not make a private name public.
    pub async fn may_fall_back(&self, error: &Error) -> bool {
        match error {
            Error::NoSuchName { .. } | Error::NotPrivate(_) => true,
            Error::LookupBusy => false,
            _ => self.ready(Duration::ZERO).await.is_err(),
        }
    }

    /// The same for a name of [`Scope::Pass`]. Some of these stay private during an outage.
    pub async fn may_pass_on(&self, name: &str, error: &Error) -> bool {
        if matches!(error, Error::NoSuchName { .. } | Error::NotPrivate(_)) {
            return true;
        }
        let is_pinned = self.read_zones(|known| Scope::is_pinned(name, known, self.1.is_some())).await;
        is_pinned != Some(true) && self.may_fall_back(error).await
    }

    /// The name whose IPv4 address has this number, if it exists for the caller.
    pub(crate) async fn numbered(&self, number: u32) -> Result<Option<String>, Error> {
        let _turn = self.0.turns.take(self.lane()).await;
        match self.source().await? {
            Source::Own(own) => own.numbered(number, self.origin()).await,
            Source::Guest => Ok(None),
        }
    }

    /// Returns true if brokers are asked about `host`: an address, a name in a zone, or one that this user may reach.
    pub async fn is_private(&self, host: &Host) -> Result<bool, Error> {
        let Host::Name(name) = host else { return Ok(true) };
        // The status needs the state file, which is too slow for every DNS question.
        if let Some(scope) =
            self.own().ok().and_then(|own| Some(Scope::of(name, own.end.zones.borrow().as_ref()?, false)))
        {
            return Ok(scope != Scope::Public);
        }
        // Without current zones, brokers are asked about every name.
        let status = self.zones().await?;
        Ok(status.is_remembered || status.known().is_none_or(|known| Scope::of(name, &known, false) != Scope::Public))
    }

    /// The zones in which names without a dot are looked for.
    pub async fn search_zones(&self) -> Vec<String> {
        match self.own() {
            Ok(own) => own.end.read_zones(|known| known.search.clone()).unwrap_or_default(),
            Err(_) => self.status().await.map(|status| status.search).unwrap_or_default(),
        }
    }

    /// Who answers programs that ask about a name. Never brokers for their own names, which this client needs to find
    /// them.
    pub async fn scope(&self, name: &str) -> Scope {
        let scope = self.read_zones(|known| Scope::of(name, known, self.1.is_some())).await;
        scope.filter(|scope| *scope != Scope::Public && !self.is_broker(name)).unwrap_or(Scope::Public)
    }

    /// Returns true if this client has to resolve `name` to reach a broker.
    pub fn is_broker(&self, name: &str) -> bool {
        // Programs append search domains to a name without a dot.
        let forms = [name, name.split('.').next().unwrap_or(name)];
        let is_it = |host: &str| forms.iter().any(|form| host.eq_ignore_ascii_case(form));
        let is_at = |address: &str| address.rsplit_once(':').is_some_and(|(host, _)| is_it(host));
        self.lifelines().iter().any(|address| is_at(address))
    }

    /// `host:port` of everything that this client dials itself: the brokers, and the proxy.
    pub fn lifelines(&self) -> Vec<String> {
        let source = self.0.source.lock().clone();
        let list: Option<Arc<BrokerList>> = match source {
            Source::Own(own) => Some(own.end.brokers()),
            Source::Guest => {
                State::load(&self.0.options.state_dir).ok().and_then(|state| stored_brokers(&state).ok()).map(Arc::new)
            }
        };
        let brokers = list.iter().flat_map(|list| &list.brokers).flat_map(|broker| [&broker.edge, &broker.web]);
        let mut all: Vec<String> = brokers.chain(self.0.options.via.values()).cloned().collect();
        all.extend(all.iter().find_map(|address| Proxy::known(address)).map(|proxy| proxy.address().to_owned()));
        all
    }

    /// Reads the newest zones that this process can get, even if they are from before a restart.
    async fn read_zones<T>(&self, read: impl FnOnce(&Zones) -> T) -> Option<T> {
        let current = match self.source().await {
            Ok(Source::Own(own)) => return own.end.read_zones(read),
            Ok(Source::Guest) => self.status().await.ok().and_then(Status::known),
            Err(_) => None,
        };
        current.or_else(|| self.0.borrowed_zones.lock().clone()).as_ref().map(read)
    }
}
