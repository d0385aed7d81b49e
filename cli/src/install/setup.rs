//! `selvedge setup`

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};

use anyhow::{Context as _, ensure};
use reqwest::Method;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use selvedge_api::config::ObjectList;
use selvedge_api::enrolment::{KeyKind, KeyMade, NewKey, Site};
use selvedge_broker::config::Valid;
use selvedge_broker::node::{self, InitOptions};
use selvedge_broker::web::backup::RecoveryKey;
use selvedge_client::command::host_name;
use selvedge_domain::rows::PortalGroup;
use selvedge_domain::spec::Object;
use selvedge_link::state::State;
use selvedge_proto::http_client;
use selvedge_proto::identity::Pin;
use serde_json::json;

use super::files::Files;
use super::join::{self, Certificate, Place};
use super::restore::remove_lost_connector;
use super::service::{READY_TIMEOUT, Service, has_systemd, program};
use super::token::is_local;
use super::welcome::{invite_owner, say_about_certificate, say_what_is_next};
use super::{JoinToken, broker, checks};
use crate::api::{self, Client, Wait};
use crate::command::cluster::member::save_root_key;
use crate::command::people::keys::Kind;
use crate::command::policy::app::create::{DEFAULT_GROUP, create_defaults};
use crate::command::warn;
use crate::context::{Context, Contexts, Token};
use crate::output;

pub(super) const ROOT_KEY: &str = "/etc/selvedge/root.key";
pub(super) const RECOVERY_KEY: &str = "/etc/selvedge/recovery.key";
const EXAMPLES: &str = "\
Examples:
  sudo selvedge setup access.example.com
  sudo selvedge setup access.example.com --region frankfurt --connector 10.20.0.0/16
  sudo selvedge setup access.example.com --behind nginx
  sudo selvedge setup --restore last.backup --recovery-key recovery.key";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Setup {
    /// Public DNS name of the cluster; it must resolve to this machine
    #[arg(value_name = "NAME", required_unless_present = "restore")]
    pub(super) public_name: Option<String>,
    /// Restore the cluster, with its name and configuration, from the directory or `s3://BUCKET/FOLDER` of its backups,
    /// or from one backup
    #[arg(long, value_name = "PLACE", requires = "recovery_key")]
    #[arg(conflicts_with_all = ["public_name", "host", "no_acme", "connector", "trust_domain", "port"])]
    pub(super) restore: Option<PathBuf>,
    /// With `--restore`: the cluster's recovery key
    #[arg(long, value_name = "FILE", conflicts_with = "public_name")]
    pub(super) recovery_key: Option<PathBuf>,
    /// With `--restore`: restore the state at this time, such as `2030-03-31T18:00:00Z`
    #[arg(long, value_name = "TIME", conflicts_with = "public_name")]
    #[arg(value_parser = crate::command::cluster::backup::recovery::until)]
    pub(super) until: Option<u64>,
    /// With `--restore`: records of later revocations, as for `selvedge cluster restore`
    #[arg(long, value_name = "PATH", num_args = 1.., conflicts_with = "public_name")]
    pub(super) revocations: Vec<PathBuf>,
    /// DNS name of this broker alone, if NAME will resolve to several brokers later (default: NAME)
    #[arg(long, value_name = "NAME")]
    pub(super) host: Option<String>,
    /// User name of the owner's account
    #[arg(long, value_name = "USER", default_value = "owner")]
    pub(super) owner: String,
    /// ACME directory of the CA that issues the web certificate, whose terms of service you accept (default: Let's Encrypt)
    #[arg(long, value_name = "URL", env = "SELVEDGE_ACME_DIRECTORY")]
    pub(super) acme: Option<String>,
    /// Do not order a certificate; without `--certificate`, browsers will warn
    #[arg(long)]
    pub(super) no_acme: bool,
    /// Also run a connector here, which may reach this network; may be repeated
    #[arg(long, value_name = "NETWORK")]
    pub(super) connector: Vec<String>,
    /// Do not install the built-in portal, which serves web applications to browsers
    #[arg(long)]
    pub(super) no_portal: bool,
    /// In a container: create the cluster in the volume if it is empty, then run the broker; needs no root
    #[arg(long)]
    pub foreground: bool,
    /// SPIFFE trust domain, part of every identity; cannot be changed later (default: NAME)
    #[arg(long, value_name = "DOMAIN")]
    pub(super) trust_domain: Option<String>,
    #[command(flatten)]
    pub(super) place: Place,
    #[command(flatten)]
    pub(super) certificate: Certificate,
}

pub(crate) async fn setup(args: Setup) -> anyhow::Result<ExitCode> {
    ensure!(
        !args.owner.is_empty() && args.owner.trim() == args.owner && !args.owner.contains('/'),
        "`--owner` must be a user name, without `/`"
    );
    if let Some((file, key)) = args.restore.as_ref().zip(args.recovery_key.as_ref()) {
        let code = super::restore::restore(
            file,
            key,
            args.until,
            args.revocations,
            &args.owner,
            &args.place,
            &args.certificate,
        )
        .await?;
        if !args.no_portal {
            super::portal::install();
        }
        return Ok(code);
    }
    let name = plain_name(args.public_name.as_ref().context("give the cluster's name, or `--restore`")?)?;
    let host = plain_name(args.host.as_ref().unwrap_or(&name))?;
    let mut files = Files::lock()?;
    let port = args.place.port.filter(|port| *port != 443).map(|port| format!(":{port}")).unwrap_or_default();
    // Public authorities check port 443 only.
    let usual_authority = port.is_empty().then(selvedge_acme::lets_encrypt);
    let site = Site {
        public_url: Some(format!("https://{name}{port}")),
        acme_directory: args.acme.clone().or(usual_authority).filter(|_| !args.no_acme),
    };
    // An earlier run may have given the broker a name of its own.
    let own_name = (args.host.is_some() || args.place.port.is_some() || !Service::of(Kind::Broker).config().exists())
        .then_some(&*host);
    let config = broker::prepare(&mut files, own_name, &args.place, &args.certificate, site).await?;
    let ordered_at = config.acme.as_ref().map(|acme| &acme.directory);
    let wanted_at =
        args.acme.as_ref().filter(|_| !args.no_acme && !args.certificate.is_given() && !config.is_tls_terminated());
    for (setting, agrees) in [
        ("login.public_url", config.web_hosts().contains(&name)),
        ("acme", (wanted_at.is_none() && !args.no_acme) || wanted_at == ordered_at),
    ] {
        ensure!(agrees, "/etc/selvedge/broker.toml exists, with another `{setting}`: edit the file, or remove it");
    }
    let is_behind = config.listen_local.is_some();
    if let Some(listen) = config.listen.filter(|_| !is_behind && name != host && matches!(node::pin(&config), Ok(None)))
    {
        checks::name_leads_here(&name, listen).await?;
    }
    if !args.connector.is_empty() {
        let local = config.local_address().filter(|_| !Service::of(Kind::Connector).config().exists());
        let via = local.map(|local| json!({ (config.edge.advertised()): local }));
        join::configure(&mut files, Kind::Connector, json!({ "allow": args.connector, "via": via }))?;
    }
    if node::pin(&config)?.is_none() {
        for key in [ROOT_KEY, RECOVERY_KEY] {
            ensure!(!Path::new(key).exists(), "`{key}` is the key of another cluster: move it off this machine");
        }
        let domain = args.trust_domain.unwrap_or(name);
        let made = node::init(&config, &InitOptions::new(&domain));
        let made = made.with_context(|| format!("cannot create a cluster with the trust domain `{domain}`"))?;
        files.keep();
        save_root_key(&made, ROOT_KEY.as_ref())?;
        RecoveryKey::create(Path::new(RECOVERY_KEY), &made.pin)
            .and_then(|public| public.store(&config.node_dir()))
            .context("cannot create the recovery key: run this command again, then `selvedge backup init`")?;
        output::line(format_args!("created the cluster; its fingerprint is {}", made.pin))?;
    }
    files.keep();
    let pin = node::pin(&config)?.context("the cluster has not been created")?;
    let first = if let Some(token) = node::unshown_owner_token(&config)? {
        save_context(&config, pin, &token)?;
        let first = FirstStart::run().await?;
        create_defaults(&owner(pin)?).await?;
        Some(first)
    } else {
        add_endpoint(&config, pin)?;
        broker::start(&config).await?;
        None
    };
    if !args.connector.is_empty() && State::load(&Service::of(Kind::Connector).state()).is_err() {
        let name = args.place.name.map_or_else(host_name, Ok)?;
        join::enrol(&mut files, &connector_token(&config, pin).await?, Some(name.clone())).await?;
        if let Err(error) = remove_lost_connector(&owner(pin)?, &name).await {
            warn(format_args!(
                "warning: {}; `selvedge connector delete ID --force` removes an old entry",
                output::chain(&error)
            ));
        }
    }
    let invitation = if first.is_some() || has_systemd() { invite_owner(pin, &args.owner).await? } else { None };
    if let Some(first) = first {
        drop(first);
        broker::start(&config).await?;
    }
    if !args.connector.is_empty() {
        join::start(Kind::Connector).await?;
    }
    if !args.no_portal {
        drop(files);
        super::portal::install();
    }
    output::result("pin", pin);
    output::result("invitation", &invitation);
    let mut names = Vec::new();
    if args.place.behind.is_given() && (has_systemd() || http_client::is_ready(config.ops.bind, READY_TIMEOUT).await) {
        names = portal_names(&owner(pin)?).await.context("cannot list the web applications")?;
    }
    args.place.behind.print(&config, &names)?;
    // An order cannot succeed before the web server is configured.
    let awaits_web_server = is_behind && config.acme.is_some();
    if !awaits_web_server && !config.is_tls_terminated() {
        say_about_certificate(&config, pin).await?;
    }
    say_what_is_next(&config, invitation)?;
    Ok(ExitCode::SUCCESS)
}

/// The host names that the built-in portal serves.
pub(super) async fn portal_names(client: &Client) -> anyhow::Result<Vec<String>> {
    let list: ObjectList = client.read("/api/v1/objects", &[]).await?;
    let name = |object| match object {
        Object::PortalGroup(group) if group.name == PortalGroup::BUILT_IN => {
            Some(group.hostname).filter(|name| !name.is_empty())
        }
        Object::WebApplication(web) if web.portal_group == PortalGroup::BUILT_IN => Some(web.hostname),
        _ => None,
    };
    Ok(list.objects.into_iter().filter_map(name).collect())
}

pub(super) fn plain_name(text: &str) -> anyhow::Result<String> {
    ensure!(!text.contains(['/', ':']), "give only a name, such as `access.example.com`; `--port` sets the port");
    Ok(text.trim_end_matches('.').to_ascii_lowercase())
}

/// A new broker prints the owner's token, which must not get into the system's log. So it first runs as a child, until this
/// is dropped.
struct FirstStart(Child);

impl FirstStart {
    /// Starts the broker, and waits until it has printed the token.
    async fn run() -> anyhow::Result<Self> {
        let mut command = Command::new(program()?);
        command.args(["broker", "--log", "error", "--config"]).arg(Service::of(Kind::Broker).config());
        // The service will not have them either.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"SELVEDGE_")) {
            command.env_remove(name);
        }
        // An order that this short run abandons would count against the authority's limits.
        command.env("SELVEDGE_BROKER_ACME_AGREE_TO_TERMS", "false");
        // A backup would record these overrides.
        command.env("SELVEDGE_BROKER_BACKUP_ENABLED", "false");
        end_with_this_process(&mut command);
        let mut this =
            Self(command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("cannot start the broker")?);
        let stdout = this.0.stdout.take().context("the broker has no output")?;
        let read = tokio::task::spawn_blocking(move || {
            let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
            let has_printed = lines.any(|line| line.trim().starts_with("svt_"));
            // The broker fails if it cannot print the rest.
            std::thread::spawn(move || lines.count());
            has_printed
        });
        let has_started = matches!(tokio::time::timeout(READY_TIMEOUT, read).await, Ok(Ok(true)));
        ensure!(has_started, "the broker did not start; correct the cause and run this command again");
        Ok(this)
    }
}

#[expect(unsafe_code, reason = "`pre_exec` is unsafe")]
fn end_with_this_process(command: &mut Command) {
    // SAFETY: the closure makes one system call, and allocates nothing.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::TERM))?)) };
}

impl Drop for FirstStart {
    fn drop(&mut self) {
        // Both fail only if it has ended already.
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

/// The advertised endpoint and, behind a web server, the local one that works without it.
fn endpoints(config: &Valid) -> anyhow::Result<Vec<String>> {
    let addresses = [config.web.advertised()].into_iter().chain(config.local_address().map(|it| it.to_string()));
    addresses.map(|address| api::endpoint(&format!("https://{address}")).map_err(anyhow::Error::msg)).collect()
}

pub(super) fn save_context(config: &Valid, pin: Pin, token: &str) -> anyhow::Result<()> {
    let mut stored = Contexts::load()?;
    // The context of an earlier cluster may hold the only copy of its token.
    let is_taken = stored.contexts.get(&config.host).is_some_and(|context| context.pin != pin);
    let name = if is_taken { format!("{}-{:.8}", config.host, pin.to_string()) } else { config.host.clone() };
    stored.contexts.insert(name.clone(), Context { endpoints: endpoints(config)?, pin, token: Token::new(token) });
    stored.current = Some(name.clone());
    stored.store()?;
    output::line(format_args!("saved the owner's token in the context `{name}`"))
}

/// Gives this cluster's contexts the present pin and name, in case the CA was rotated or the server renamed.
pub(super) fn add_endpoint(config: &Valid, pin: Pin) -> anyhow::Result<()> {
    let endpoints = endpoints(config)?;
    let mut stored = Contexts::load()?;
    let mut has_changed = false;
    let pins = broker::pins(config)?;
    for context in stored.contexts.values_mut().filter(|it| it.pin != pin && pins.contains(&it.pin)) {
        context.pin = pin;
        has_changed = true;
    }
    for context in stored.contexts.values_mut().filter(|it| it.pin == pin) {
        for (at, endpoint) in endpoints.iter().enumerate() {
            if !context.endpoints.contains(endpoint) {
                context.endpoints.insert(at, endpoint.clone());
                has_changed = true;
            }
        }
    }
    if has_changed {
        stored.store()?;
    }
    Ok(())
}

/// A client for this cluster, whichever context is the current one.
pub(super) fn owner(pin: Pin) -> anyhow::Result<Client> {
    let stored = Contexts::load()?;
    // A context under an earlier name may have a revoked token.
    let current = stored.current.as_ref().and_then(|name| stored.contexts.get(name));
    let context = current.into_iter().chain(stored.contexts.values()).find(|context| context.pin == pin);
    let mut context =
        context.context("there is no context for this cluster: run `sudo selvedge cluster recover-owner`")?.clone();
    // A web server in front may not lead here yet.
    context.endpoints.sort_by_key(|endpoint| !is_local(endpoint));
    Ok(Client::new(&context, None)?)
}

pub(super) async fn connector_token(config: &Valid, pin: Pin) -> anyhow::Result<JoinToken> {
    let client = owner(pin)?;
    create_defaults(&client).await?;
    let body = NewKey::single_use(KeyKind::Connector, &config.name, DEFAULT_GROUP, 600);
    let answer: KeyMade = client.change(Method::POST, "/api/v1/keys", &body, Wait::Committed).await?;
    JoinToken::new(Kind::Connector, endpoints(config)?.pop().as_slice(), &answer.secret)
}
