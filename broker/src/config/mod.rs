//! A broker's configuration: one TOML file, then `SELVEDGE_*`, then flags.

mod audit;
mod backup;
mod layers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use selvedge_cluster::Preset;
use selvedge_domain::name;

use crate::audit::{LOST_AFTER, retention};
use crate::edge::{Countries, Limits};
use crate::issuer::{self, Seal};
use crate::web;
pub use layers::{FILE_BYTES_MAX, FILE_VARIABLE, Origin, Problem, Shown, Sources, VARIABLE_PREFIX};
use layers::{Layers, Text, Value, quoted};

/// Default log filter.
pub const LOG_DEFAULT: &str = "info";
/// Default of `ops.bind`, with `listen`.
const OPS_DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9_443);
/// Default of `web.packages`.
const PACKAGES_DEFAULT: &str = "/srv/selvedge";
/// Fields that a reload applies; all others need a restart.
pub const RELOADED: [&str; 6] = ["log", "limits.", "audit.", "web.certificate", "web.key", "country_db"];

/// A broker's configuration. Unknown fields are refused.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory for all durable data; created with mode 0700.
    pub data_dir: PathBuf,
    /// Unique among the brokers.
    pub name: String,
    /// Name of a region.
    pub region: String,
    /// Host name that every TLS connection to this broker carries, so that name-based egress rules work.
    pub host: String,
    /// Timing of Raft: `lan`, `wan` or `test`.
    pub preset: Preset,
    /// Log filter, e.g. `info` or `info,selvedge_broker=debug`.
    pub log: String,
    /// One address for those of `edge`, `web` and `peer` that have none of their own.
    pub listen: Option<SocketAddr>,
    /// Like `listen`, for programs on this server: nothing that arrives here counts as coming from a proxy.
    pub listen_local: Option<SocketAddr>,
    /// Load balancers whose connections to `listen`, `edge` and `web` begin with a PROXY header.
    pub proxy_protocol_from: Vec<IpNet>,
    /// Control streams and hops of clients and connectors.
    pub edge: Listener,
    /// Admin API, SCIM, enrolment.
    pub web: WebListener,
    /// Logins through identity providers.
    pub login: LoginConfig,
    /// Where the certificate for the public name is ordered; none unless its terms are agreed to.
    pub acme: Option<selvedge_acme::Settings>,
    /// Raft and other traffic between brokers.
    pub peer: Listener,
    /// Health and metrics.
    pub ops: OpsListener,
    /// How the issuer's keys are sealed on this disk.
    pub seal: SealConfig,
    /// OTLP endpoint (gRPC) for traces; without one, none are sent.
    pub otlp_endpoint: Option<String>,
    /// Addresses to dial instead of the ones that peers advertise, for links that pass through a proxy.
    pub peer_via: BTreeMap<String, String>,
    /// `host:port` at which to look for brokers that do not answer at their advertised addresses.
    pub peer_seeds: Vec<String>,
    /// Limits of the edge.
    pub limits: Limits,
    /// How many audit records are kept.
    pub audit: retention::Settings,
    /// Seconds that sessions have to end after a stop signal, unless the broker is draining with a deadline of its own.
    pub drain_on_stop_s: u32,
    /// Seconds of silence after which a broker counts as lost, and the holder of its copy delivers its audit records.
    pub lost_after_s: u32,
    /// Seconds that a write to the log or the state may be pending before the broker exits.
    pub disk_stall_limit_s: u32,
    /// Database of the countries of addresses, in the MaxMind DB format.
    pub country_db: Option<PathBuf>,
    /// The socket of the portal that shares `listen`.
    pub portal_socket: PathBuf,
    /// When and where backups are written.
    pub backup: web::backup::Settings,
}

/// Default of `drain_on_stop_s`: less than service managers wait.
pub const DRAIN_ON_STOP_S_DEFAULT: u32 = 20;

/// A listener and its advertised address.
#[derive(Clone, Debug)]
pub struct Listener {
    /// Address to listen on.
    pub bind: SocketAddr,
    /// `host:port` that others dial; defaults to the bind address.
    pub advertise: Option<String>,
}

impl Listener {
    /// The address that others dial.
    pub fn advertised(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| self.bind.to_string())
    }
}

/// The `web` listener.
#[derive(Clone, Debug)]
pub struct WebListener {
    /// Address to listen on.
    pub bind: SocketAddr,
    /// `host:port` that others dial; defaults to the bind address.
    pub advertise: Option<String>,
    /// The operator's certificate chain (PEM), reloaded when it changes; without one, the issuer signs a certificate.
    pub certificate: Option<PathBuf>,
    /// The certificate's key (PEM).
    pub key: Option<PathBuf>,
    /// Also accept TLS 1.2, which some directories and proxies still need.
    pub tls12: bool,
    /// Networks from which administrators are served; all if empty.
    pub admin_from: Vec<IpNet>,
    /// The folder with packages to download.
    pub packages: PathBuf,
    /// Accept connections inside WebSockets, from networks that inspect TLS.
    pub websocket: bool,
    /// Web servers that terminate TLS, and name each caller in `X-Forwarded-For`.
    pub forwarded_for_from: Vec<IpNet>,
}

/// Logins through identity providers.
#[derive(Clone, Debug)]
pub struct LoginConfig {
    /// URL at which browsers reach the `web` listeners; the same on every broker. Defaults to this broker's own address.
    pub public_url: Option<String>,
    /// Also connect to identity providers at loopback and private addresses.
    pub private_providers: bool,
    /// Host names of identity providers that only the HTTP proxy can resolve.
    pub proxy_names: Vec<String>,
}

impl WebListener {
    /// The address that others dial.
    pub fn advertised(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| self.bind.to_string())
    }
}

/// The `ops` listener.
#[derive(Clone, Debug)]
pub struct OpsListener {
    /// Address to listen on; use loopback unless you have a good reason not to.
    pub bind: SocketAddr,
}

/// How the issuer's keys are sealed on this disk.
#[derive(Clone, Debug, Default)]
pub enum SealConfig {
    /// With a key file in the data directory.
    #[default]
    Local,
    /// With a key file elsewhere (32 bytes, mode 0600).
    File(PathBuf),
    /// With a key from an environment variable (64 hexadecimal digits).
    Env(String),
}

/// A value that has been validated.
#[derive(Clone, Debug)]
pub struct Valid<T = Config>(T);

impl<T> std::ops::Deref for Valid<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// A validated configuration, and where each of its values came from.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The configuration.
    pub config: Valid<Config>,
    /// Every field in order, with its value and origin.
    pub shown: Vec<Shown>,
}

/// Everything that is wrong with an invalid configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Error {
    /// In file order.
    pub problems: Vec<Problem>,
}

impl Error {
    /// The error code, which has a runbook.
    pub const CODE: &str = "SE0301";
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid configuration ({})", Self::CODE)?;
        self.problems.iter().try_for_each(|problem| write!(f, "\n  {problem}"))
    }
}

impl Config {
    /// Reads and checks a file and this process's environment.
    pub fn load(path: &Path) -> Result<Valid<Config>, Error> {
        Self::read(&Sources::environment(path)).map(|loaded| loaded.config)
    }

    /// Reads and checks the configuration, and records where each value came from.
    ///
    /// **Errors** with every problem, not only the first.
    pub fn read(sources: &Sources) -> Result<Loaded, Error> {
        let mut layers = Layers::open(sources);
        let config = Self::of(&mut layers);
        // Relations are checked only if all values are present, so that a missing value does not cause misleading
        // errors.
        let checked = config.map(Self::validate);
        let valid = match checked {
            Some(Ok(valid)) => Some(valid),
            Some(Err(wrong)) => {
                for (field, message) in wrong {
                    layers.problem(layers.place_of(field), format!("`{field}`: {message}"));
                }
                None
            }
            None => None,
        };
        let (shown, problems) = layers.finish();
        match valid {
            Some(config) if problems.is_empty() => Ok(Loaded { config, shown }),
            _ => Err(Error { problems }),
        }
    }

    /// Reads every field once.
    fn of(from: &mut Layers) -> Option<Self> {
        let data_dir = from.required("data_dir");
        let name = from.required("name");
        let region = from.required("region");
        let host: Option<String> = from.required("host");
        let preset = from.or("preset", Preset::default());
        let log = from.or("log", LOG_DEFAULT.to_owned());
        let listen: Option<SocketAddr> = from.optional("listen");
        let listen_local = from.optional("listen_local");
        let proxy_protocol_from = networks(from, "proxy_protocol_from");
        let shared = listen.map(|bind| {
            let advertise =
                host.as_ref().filter(|_| bind.ip().is_unspecified()).map(|host| format!("{host}:{}", bind.port()));
            Listener { bind, advertise }
        });
        let edge = listener(from, "edge", shared.as_ref());
        let web = listener(from, "web", shared.as_ref());
        let (certificate, key) = (from.optional("web.certificate"), from.optional("web.key"));
        let tls12 = from.or("web.tls12", true);
        let admin_from = networks(from, "web.admin_from");
        let packages = from.or("web.packages", PathBuf::from(PACKAGES_DEFAULT));
        let websocket = from.or("web.websocket", true);
        let forwarded_for_from = networks(from, "web.forwarded_for_from");
        let acme = selvedge_acme::Settings {
            agree_to_terms: from.or("acme.agree_to_terms", false),
            directory: from.or("acme.directory", selvedge_acme::lets_encrypt()),
            contact: from.optional("acme.contact"),
            ca: from.optional("acme.ca"),
            eab_key_id: from.optional("acme.eab_key_id"),
            eab_key_file: from.optional("acme.eab_key_file"),
            dns_hook: Vec::new(),
            wildcards: Vec::new(),
        };
        let login = LoginConfig {
            public_url: from.optional::<String>("login.public_url").map(|url| url.trim_end_matches('/').to_owned()),
            private_providers: from.or("login.private_providers", false),
            proxy_names: list(from, "login.proxy_names"),
        };
        let peer = listener(from, "peer", shared.as_ref());
        let ops = if listen.is_some() { Some(from.or("ops.bind", OPS_DEFAULT)) } else { from.required("ops.bind") };
        let seal = seal(from);
        let otlp_endpoint = from.optional("otlp_endpoint");
        let seeds: Option<String> = from.optional("peer.seeds");
        let seeds = seeds.iter().flat_map(|seeds| seeds.split(',')).map(|seed| seed.trim().to_owned());
        let peer_via = from.pairs("peer_via");
        let usual = Limits::default();
        let limits = Limits {
            sessions: from.or("limits.sessions", usual.sessions),
            sessions_per_principal: from.or("limits.sessions_per_principal", usual.sessions_per_principal),
            control_streams: from.or("limits.control_streams", usual.control_streams),
            opens_per_second: from.or("limits.opens_per_second", usual.opens_per_second),
            resolves_per_second: from.or("limits.resolves_per_second", usual.resolves_per_second),
            pings_per_second: from.or("limits.pings_per_second", usual.pings_per_second),
            spare_hops: from.or("limits.spare_hops", usual.spare_hops),
        };
        let audit = audit::read(from);
        let drain_on_stop_s = from.or("drain_on_stop_s", DRAIN_ON_STOP_S_DEFAULT);
        let lost_after_s = from.or("lost_after_s", LOST_AFTER.as_secs() as u32);
        let disk_stall_limit_s =
            from.or("disk_stall_limit_s", selvedge_cluster::DISK_STALL_LIMIT_DEFAULT.as_secs() as u32);
        let country_db = from.optional("country_db");
        let portal_socket = from.or("portal_socket", PathBuf::from(selvedge_proto::os::portal_socket::PATH));
        let backup = backup::read(from);
        let Listener { bind, advertise } = web?;
        let web = WebListener {
            bind,
            advertise,
            certificate,
            key,
            tls12,
            admin_from,
            packages,
            websocket,
            forwarded_for_from,
        };
        Some(Self {
            data_dir: data_dir?,
            name: name?,
            region: region?,
            host: host?,
            preset,
            log,
            listen,
            listen_local,
            proxy_protocol_from,
            edge: edge?,
            web,
            login,
            acme: Some(acme).filter(|acme| acme.agree_to_terms),
            peer: peer?,
            ops: OpsListener { bind: ops? },
            seal: seal?,
            otlp_endpoint,
            peer_via,
            peer_seeds: seeds.filter(|seed| !seed.is_empty()).collect(),
            limits,
            audit,
            drain_on_stop_s,
            lost_after_s,
            disk_stall_limit_s,
            country_db,
            portal_socket,
            backup,
        })
    }

    /// Checks values and their relations.
    ///
    /// **Errors**: each invalid field, with the reason.
    pub fn validate(self) -> Result<Valid<Config>, Vec<(&'static str, String)>> {
        let mut wrong = Vec::new();
        let mut refuse = |field, message: String| wrong.push((field, message));
        if self.data_dir.as_os_str().is_empty() {
            refuse("data_dir", "must not be empty".to_owned());
        }
        for (field, text) in [("name", &self.name), ("region", &self.region)] {
            if let Err(error) = name::check_object(text) {
                refuse(field, error.to_string());
            }
        }
        if !matches!(name::Host::parse(&self.host), Ok(name::Host::Name(_))) {
            refuse("host", "must be a host name, not an address".to_owned());
        } else if !issuer::is_host_name(&self.host) {
            refuse("host", "not valid in a certificate: use letters, digits and hyphens between dots".to_owned());
        }
        if let Err(error) = tracing_subscriber::EnvFilter::try_new(&self.log) {
            refuse("log", error.to_string());
        }
        if let Err(why) = selvedge_domain::log_filter::check(&self.log) {
            refuse("log", why);
        }
        if self.disk_stall_limit_s < 5 {
            refuse("disk_stall_limit_s", "must be at least 5, so that a leader can hand over first".to_owned());
        }
        if let Err(error) = Countries::open(self.country_db.as_deref()) {
            refuse("country_db", error.to_string());
        }
        if self.web.certificate.is_some() != self.web.key.is_some() {
            let field = if self.web.key.is_some() { "web.key" } else { "web.certificate" };
            refuse(field, "`web.certificate` and `web.key` must be set together".to_owned());
        }
        if let Some(url) = &self.login.public_url
            && !reqwest::Url::parse(url)
                .is_ok_and(|url| url.scheme() == "https" && url.path() == "/" && url.query().is_none())
        {
            refuse("login.public_url", "must be `https://HOST` or `https://HOST:PORT`".to_owned());
        }
        if self.acme.as_ref().is_some_and(|acme| !acme.directory.starts_with("https://")) {
            refuse("acme.directory", "must be an `https` URL".to_owned());
        }
        if self.acme.as_ref().is_some_and(|acme| acme.eab_key_id.is_some() != acme.eab_key_file.is_some()) {
            refuse("acme.eab_key_id", "and `acme.eab_key_file` must be set together".to_owned());
        }
        if self.listen.is_some_and(|listen| listen.port() == 0) {
            refuse("listen", "must include the port that other machines connect to".to_owned());
        }
        if self.listen_local.is_some_and(|local| self.listen.is_none_or(|it| [0, it.port()].contains(&local.port()))) {
            refuse("listen_local", "requires `listen`, and a port of its own".to_owned());
        }
        let listeners = [
            ("edge.bind", "edge.advertise", &self.edge.advertise, self.edge.bind),
            ("web.bind", "web.advertise", &self.web.advertise, self.web.bind),
            ("peer.bind", "peer.advertise", &self.peer.advertise, self.peer.bind),
        ];
        for (bind_field, field, advertise, bind) in listeners {
            match advertise {
                None if bind.port() == 0 => {
                    refuse(
                        bind_field,
                        format!("port 0 requires `{field}`, the `host:port` that other machines connect to"),
                    );
                }
                None if bind.ip().is_unspecified() => {
                    refuse(
                        bind_field,
                        format!(
                            "listening on every address requires `{field}`, the `host:port` that other machines \
                            connect to"
                        ),
                    );
                }
                Some(text) if !is_host_port(text) => {
                    refuse(field, "must be `host:port`, with the port that other machines connect to".to_owned());
                }
                _ => {}
            }
        }
        let own = listeners
            .map(|(field, _, _, bind)| (field, bind))
            .into_iter()
            .filter(|(_, bind)| Some(*bind) != self.listen);
        let binds =
            self.listen.map(|bind| ("listen", bind)).into_iter().chain(own).chain([("ops.bind", self.ops.bind)]);
        let mut taken: Vec<(&'static str, SocketAddr)> = Vec::new();
        for (field, bind) in binds.chain(self.listen_local.map(|bind| ("listen_local", bind))) {
            if let Some((other, _)) = taken.iter().find(|(_, other)| meet(*other, bind)) {
                refuse(field, format!("`{bind}` is already used by `{other}`"));
            }
            taken.push((field, bind));
        }
        if self.otlp_endpoint.as_ref().is_some_and(|url| !url.starts_with("http://")) {
            refuse(
                "otlp_endpoint",
                "must begin with `http://`: the collector must run on this machine or in its pod".to_owned(),
            );
        }
        if let Some((_, to)) = self.peer_via.iter().find(|(_, to)| !is_host_port(to)) {
            refuse("peer_via", format!("`{to}` is not a valid `host:port`"));
        }
        if let Some(seed) = self.peer_seeds.iter().find(|seed| !is_host_port(seed)) {
            refuse("peer.seeds", format!("`{seed}` is not a valid `host:port`"));
        }
        for (field, value) in self.limits.named() {
            if value == 0 && field == "limits.pings_per_second" {
                refuse(
                    field,
                    "must be at least 1; to never reduce the ping rate of idle clients, set it to the \
                    value of `limits.control_streams`"
                        .to_owned(),
                );
            } else if value == 0 && field != "limits.spare_hops" {
                refuse(field, "must be at least 1".to_owned());
            }
        }
        if self.limits.sessions_per_principal > self.limits.sessions {
            let sessions = self.limits.sessions;
            refuse("limits.sessions_per_principal", format!("must not exceed `limits.sessions`, which is {sessions}"));
        }
        if wrong.is_empty() { Ok(Valid(self)) } else { Err(wrong) }
    }

    /// The URL at which browsers reach the cluster to log in.
    pub fn login_url(&self) -> String {
        let web = self.web.advertised();
        // Identity providers know the URLs of earlier configurations with the port.
        let web = web.strip_suffix(":443").filter(|_| self.listen.is_some()).unwrap_or(&web);
        self.login.public_url.clone().unwrap_or_else(|| format!("https://{web}"))
    }

    /// The names and addresses by which callers reach the web listener.
    pub fn web_hosts(&self) -> Vec<String> {
        let host_of =
            |url: String| Some(reqwest::Url::parse(&url).ok()?.host_str()?.trim_matches(['[', ']']).to_owned());
        let urls = [self.login_url(), format!("https://{}", self.web.advertised())];
        urls.into_iter().filter_map(host_of).chain([self.host.clone()]).collect()
    }

    /// Returns true if browsers get the certificate of a web server in front of this broker.
    pub fn is_tls_terminated(&self) -> bool {
        !self.web.forwarded_for_from.is_empty()
    }

    /// Where programs on this server bypass the web server; `None` if they use the advertised address.
    pub fn local_address(&self) -> Option<SocketAddr> {
        self.listen_local.filter(|address| !address.ip().is_unspecified())
    }

    /// The operator's certificate files for the web listener.
    pub fn web_files(&self) -> Option<web::Files> {
        let (certificate, key) = (self.web.certificate.clone()?, self.web.key.clone()?);
        Some(web::Files { certificate, key })
    }

    /// Directory of the node identity and the cluster description.
    pub fn node_dir(&self) -> PathBuf {
        self.data_dir.join("node")
    }

    /// Directory of the sealed issuer.
    pub fn issuer_dir(&self) -> PathBuf {
        self.data_dir.join("issuer")
    }

    /// How the issuer's keys are sealed.
    pub fn issuer_seal(&self) -> Seal {
        match &self.seal {
            SealConfig::Local => Seal::File(self.node_dir().join("seal.key")),
            SealConfig::File(path) => Seal::File(path.clone()),
            SealConfig::Env(name) => Seal::Env(name.clone()),
        }
    }
}

/// Reads a listener's table. Without an address of its own, it is on the shared port.
fn listener(from: &mut Layers, table: &str, shared: Option<&Listener>) -> Option<Listener> {
    let (bind_field, advertise_field) = (format!("{table}.bind"), format!("{table}.advertise"));
    let bind = match shared {
        Some(shared) => Some(from.or(&bind_field, shared.bind)),
        None => from.required(&bind_field),
    };
    let advertise = match shared.filter(|shared| Some(shared.bind) == bind).and_then(|shared| shared.advertise.clone())
    {
        Some(usual) => Some(from.or(&advertise_field, usual)),
        None => from.optional(&advertise_field),
    };
    Some(Listener { bind: bind?, advertise })
}

/// Words that are separated by commas.
fn list(from: &mut Layers, field: &str) -> Vec<String> {
    let text: String = from.optional(field).unwrap_or_default();
    text.split(',').map(str::trim).filter(|one| !one.is_empty()).map(str::to_owned).collect()
}

/// Networks in CIDR form or single addresses, separated by commas.
fn networks(from: &mut Layers, field: &str) -> Vec<IpNet> {
    let mut networks = Vec::new();
    for one in list(from, field) {
        match selvedge_domain::segment::parse_network(&one) {
            Some(network) => networks.push(network),
            None => {
                from.problem(from.place_of(field), format!("`{field}`: `{one}` is not a network such as `10.0.0.0/8`"))
            }
        }
    }
    networks
}

fn seal(from: &mut Layers) -> Option<SealConfig> {
    let (file, env) = (from.optional::<PathBuf>("seal.file"), from.optional::<String>("seal.env"));
    match (file, env) {
        (None, None) => Some(SealConfig::Local),
        (Some(file), None) => Some(SealConfig::File(file)),
        (None, Some(env)) => Some(SealConfig::Env(env)),
        (Some(_), Some(_)) => {
            from.problem(from.place_of("seal.env"), "`seal.file` and `seal.env` are mutually exclusive".to_owned());
            None
        }
    }
}

fn is_host_port(text: &str) -> bool {
    let port = text.rsplit_once(':').filter(|(host, _)| !host.is_empty());
    port.and_then(|(_, port)| port.parse::<u16>().ok()).is_some_and(|port| port != 0)
}

/// Returns true if the two addresses cannot both be bound.
fn meet(one: SocketAddr, other: SocketAddr) -> bool {
    let covers = one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified();
    one.port() != 0 && one.port() == other.port() && covers
}

impl Value for String {
    const WHAT: &'static str = "a string";

    fn read(text: &Text) -> Option<Self> {
        text.string().map(str::to_owned)
    }

    fn show(&self) -> String {
        quoted(self)
    }
}

impl Value for PathBuf {
    const WHAT: &'static str = "a path";

    fn read(text: &Text) -> Option<Self> {
        text.string().map(PathBuf::from)
    }

    fn show(&self) -> String {
        quoted(&self.to_string_lossy())
    }
}

impl Value for SocketAddr {
    const WHAT: &'static str = "an address with a port, such as `0.0.0.0:443`";

    fn read(text: &Text) -> Option<Self> {
        text.string()?.parse().ok()
    }

    fn show(&self) -> String {
        quoted(&self.to_string())
    }
}

impl Value for bool {
    const WHAT: &'static str = "`true` or `false`";

    fn read(text: &Text) -> Option<Self> {
        text.flag()
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl Value for u32 {
    const WHAT: &'static str = "a whole number";

    fn read(text: &Text) -> Option<Self> {
        text.number()
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl Value for Preset {
    const WHAT: &'static str = "`lan`, `wan` or `test`";

    fn read(text: &Text) -> Option<Self> {
        match text.string()? {
            "lan" => Some(Self::Lan),
            "wan" => Some(Self::Wan),
            "test" => Some(Self::Test),
            "test-slow" => Some(Self::TestSlow),
            _ => None,
        }
    }

    fn show(&self) -> String {
        quoted(match self {
            Self::Lan => "lan",
            Self::Wan => "wan",
            Self::Test => "test",
            Self::TestSlow => "test-slow",
        })
    }
}
