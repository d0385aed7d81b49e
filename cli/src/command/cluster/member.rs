//! `selvedge cluster init`, `join` and `replace`: make this machine's broker a member of a cluster.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use reqwest::Method;
use selvedge_api::cluster::{BrokerView, ClusterView};
use selvedge_api::enrolment::{KeyKind, KeyMade, NewKey, PeerView};
use selvedge_broker::config::{Config, Valid};
use selvedge_broker::node::{self, InitOptions, Initialised, JoinReply, Seed};
use selvedge_broker::web::backup::{PublicKey, RecoveryKey};
use selvedge_domain::rows::BrokerRole;
use selvedge_link::enrol::{self, Secret};
use selvedge_proto::identity::Anchors;
use selvedge_proto::private_file;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::config::OfBroker;
use super::{ms, node_of};
use crate::api::{Client, Wait};
use crate::args::Global;
use crate::{duration, output};

const POLL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag().help("Print JSON, including the keys that are not written to files"))]
pub struct Init {
    #[command(flatten)]
    of: OfBroker,
    /// Trust domain of all identities, e.g. `example.com`; cannot be changed later
    #[arg(long, value_name = "DOMAIN")]
    trust_domain: String,
    /// Write the root key to this file (mode 0600) instead of printing it; then move it off the brokers' machines
    #[arg(long, value_name = "FILE")]
    root_key_out: Option<PathBuf>,
    /// Write the recovery key, which decrypts backups, to this file (default: `recovery.key` next to the root key's file,
    /// or printed with the root key)
    #[arg(long, value_name = "FILE")]
    recovery_key_out: Option<PathBuf>,
    /// Freshness lease: how long a broker forwards traffic without a quorum
    #[arg(long, value_parser = duration::parse)]
    lease: Option<Duration>,
    /// Grace period: how long sessions then stay paused before they are closed
    #[arg(long, value_parser = duration::parse)]
    hold: Option<Duration>,
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Join {
    #[command(flatten)]
    of: OfBroker,
    /// Join token, from `selvedge cluster token`; `-` reads it from standard input
    #[arg(long, env = "SELVEDGE_JOIN_TOKEN", hide_env_values = true)]
    token: String,
    /// Address of the web listener of a broker with the role `issuer`
    #[arg(long, value_name = "HOST:PORT")]
    via: String,
}

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("new").required(true).args(["config", "by"])))]
pub struct Replace {
    /// Name or node ID of the lost broker
    broker: String,
    /// Configuration file (TOML) of the new broker, on whose machine this runs; it joins with the roles of the lost one
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Name or node ID of the new broker, if it has already joined
    #[arg(long, value_name = "BROKER")]
    by: Option<String>,
    /// Address of the web listener of a broker with the role `issuer` (default: the context's first endpoint)
    #[arg(long, value_name = "HOST:PORT")]
    via: Option<String>,
    /// How long to wait for the new broker to start
    #[arg(long, value_parser = duration::parse, default_value = "10m")]
    wait: Duration,
}

pub fn init(init: Init, global: &Global) -> anyhow::Result<ExitCode> {
    let config = init.of.load(global)?.config;
    let beside_root_key = init.root_key_out.as_ref().map(|path| path.with_file_name("recovery.key"));
    let recovery_key_out = init.recovery_key_out.or(beside_root_key).filter(|_| config.backup.enabled);
    if let Some(path) = init.root_key_out.iter().chain(&recovery_key_out).find(|path| path.exists()) {
        bail!("`{}` already exists", path.display());
    }
    let mut options = InitOptions::new(init.trust_domain);
    options.lease_ms = init.lease.map_or(options.lease_ms, ms);
    options.hold_ms = init.hold.map_or(options.hold_ms, ms);
    let made = node::init(&config, &options)?;
    let shown = match &init.root_key_out {
        Some(path) => {
            save_root_key(&made, path)?;
            None
        }
        None => Some(made.root_key.reveal()),
    };
    let mut recovery_key = None;
    if config.backup.enabled {
        // The root key may not have been shown yet, so a failure must not end the command.
        match enable_backups(&config, &made.pin, recovery_key_out.as_deref()) {
            Ok(key) if recovery_key_out.is_none() => recovery_key = Some(key),
            Ok(_) => {}
            Err(error) => crate::command::warn(format_args!("warning: {}", output::chain(&error))),
        }
    }
    let recovery_key = recovery_key.as_deref().map(|key| key.trim());
    let recovery_key_file = recovery_key_out.filter(|path| path.exists()).map(|path| path.display().to_string());
    if output::is_json() {
        let file = init.root_key_out.as_ref().map(|path| path.display().to_string());
        output::json(&json!({
            "cluster_id": made.cluster_id, "pin": made.pin, "root_key": shown, "root_key_file": file,
            "recovery_key": recovery_key, "recovery_key_file": recovery_key_file,
        }))?;
        return Ok(ExitCode::SUCCESS);
    }
    output::line(format_args!("cluster  {}\npin      {}", made.cluster_id, made.pin))?;
    match (shown, &init.root_key_out) {
        (Some(key), _) => output::line(format_args!(
            "\nRoot key (shown only once). Keep it off the brokers' machines; renewing the CA needs it.\n\n{key}"
        ))?,
        (None, Some(path)) => {
            output::line(format_args!("root key {}: move it off the brokers' machines", path.display()))?
        }
        (None, None) => {}
    }
    if let Some(key) = recovery_key {
        output::line(format_args!("Recovery key (shown only once). No backup can be restored without it.\n\n{key}\n"))?;
    }
    if let Some(file) = recovery_key_file {
        output::line(format_args!("backups  daily; move {file} off this machine, because a restore needs it"))?;
    }
    output::line(format_args!("next     selvedge broker --config {}", init.of.config.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// Gives a new cluster's broker a recovery key, and returns that key. Also writes it to a new file, if one is named.
pub fn enable_backups(
    config: &Valid,
    pin: &str,
    file: Option<&Path>,
) -> anyhow::Result<impl Deref<Target = String> + use<>> {
    let enable = || {
        let (public, key) = RecoveryKey::generate(pin)?;
        file.map_or(Ok(()), |path| private_file::create(path, key.as_bytes()))?;
        public.store(&config.node_dir()).map(|()| key)
    };
    enable().context("cannot create the recovery key, so backups are off until you run `selvedge backup init`")
}

/// Writes the root key to a new file, or prints it if that fails: there is no other copy.
pub fn save_root_key(made: &Initialised, path: &Path) -> anyhow::Result<()> {
    let Err(error) = private_file::create(path, made.root_key.reveal().as_bytes()) else { return Ok(()) };
    output::line(made.root_key.reveal())?;
    Err(error).with_context(|| format!("cannot write `{}`; the root key was printed instead", path.display()))
}

pub(crate) async fn join(args: Join, global: &Global) -> anyhow::Result<ExitCode> {
    let config = args.of.load(global)?.config;
    let token = selvedge_client::terminal::prompt::secret(&args.token)?;
    let (node, anchors) = join_with(&config, &token, &args.via).await?;
    if output::is_json() {
        output::json(&json!({ "node": node.to_string(), "cluster_id": hex::encode(anchors.cluster_id()) }))?;
    } else {
        output::line(format_args!(
            "joined as node {node}\nnext  selvedge broker --config {}",
            args.of.config.display()
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Presents a join token to an issuer and stores the response. Repeating the request returns the same response.
pub(crate) async fn join_with(config: &Valid<Config>, token: &str, via: &str) -> anyhow::Result<(u64, Anchors)> {
    let secret = Secret::parse(token)?;
    let request = node::join_request(config)?;
    let broker = Some((request.node, config.host.as_str()));
    let answer = enrol::exchange(via, &secret, "broker", &config.name, &request.csr, broker).await?;
    let issuer_sealed = answer.issuer_sealed.as_deref().map(|sealed| base64::prelude::BASE64_STANDARD.decode(sealed));
    let seeds = answer.peers.iter().map(seed).collect::<anyhow::Result<Vec<_>>>()?;
    if seeds.is_empty() {
        bail!("`{via}` returned no broker to join");
    }
    let roles = BrokerRole::parse_list(&answer.roles.join(",")).context("cannot parse the assigned roles")?;
    if let Some(history) = &answer.authorities {
        answer.anchors.set(history)?;
    }
    let reply = JoinReply {
        chain_pem: answer.chain.concat(),
        anchors: answer.anchors,
        issuer_sealed: issuer_sealed.transpose().context("cannot decode the issuer's sealed keys")?,
        seeds,
        roles,
    };
    if let Some(text) = &answer.recovery_key {
        let key = PublicKey::from_file_text(text).context("cannot parse the public recovery key")?;
        key.store(&config.node_dir()).context("cannot store the public recovery key")?;
    }
    node::join_complete(config, &request, &reply, secret.text())?;
    Ok((request.node, reply.anchors))
}

/// Joins the new broker, promotes it and removes the old one. Skips steps that are already done.
pub(crate) async fn replace(args: Replace, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    let view: ClusterView = client.read("/api/v1/cluster", &[]).await?;
    let here = args.config.as_deref().map(Config::load).transpose()?.map(|config| node::member(&config)).transpose()?;
    let here = here.flatten().map(|node| node.to_string());
    let named = |row: &&BrokerView| row.name == args.broker || row.node == args.broker;
    // The new broker may have the same name as the old one. Removed brokers are included, so that a second run can
    // finish what the first began.
    let others = view.brokers.iter().filter(named).filter(|row| Some(&row.node) != here.as_ref());
    let row = others.max_by_key(|row| (!row.removed, row.joined_ms));
    let row = row.with_context(|| format!("broker `{}` not found", args.broker))?;
    let old = row.node.as_str();
    let new = match (here, &args.config, &args.by) {
        (Some(node), ..) => node,
        (None, Some(path), _) => join_in_place(&client, path, args.via.as_deref(), row, global).await?,
        (None, None, Some(by)) => node_of(&client, by).await?,
        (None, None, None) => bail!("specify the new broker with `--config` or `--by`"),
    };
    if new == old {
        bail!("a broker cannot replace itself");
    }
    let has_started = |view: &ClusterView| view.brokers.iter().any(|row| row.node == new && row.raft != "none");
    wait_for(&client, args.wait, has_started).await.with_context(|| format!("node {new} did not start"))?;
    output::line(format_args!("node {new} has joined"))?;
    if row.roles.iter().any(|role| role == "voter") {
        let path = format!("/api/v1/cluster/brokers/{new}/promote");
        client.change::<IgnoredAny>(Method::POST, &path, &(), Wait::Committed).await?;
        output::line(format_args!("node {new} is a voter"))?;
    }
    let path = format!("/api/v1/cluster/brokers/{old}");
    client.change::<IgnoredAny>(Method::DELETE, &path, &(), Wait::Committed).await?;
    output::line(format_args!("node {old} removed"))?;
    Ok(ExitCode::SUCCESS)
}

/// Joins this machine's broker with the roles of the old one.
async fn join_in_place(
    client: &Client,
    path: &Path,
    via: Option<&str>,
    old: &BrokerView,
    global: &Global,
) -> anyhow::Result<String> {
    let config = Config::load(path)?;
    let endpoint = global.context()?.endpoints.into_iter().next();
    let endpoint = endpoint.map(|url| url.trim_start_matches("https://").trim_end_matches('/').to_owned());
    let via = via.map(str::to_owned).or(endpoint).context("no endpoint known; specify `--via`")?;
    let purpose = format!("replace-{}", output::cell(&old.node));
    let name = format!("replace {}", output::cell(&old.name));
    let node = join_by_own_token(client, &config, &via, &purpose, &name, &old.roles.join(",")).await?;
    output::line(format_args!("joined as node {node}\nnow start it: selvedge broker --config {}", path.display()))?;
    Ok(node.to_string())
}

/// Creates a join token with a name, joins with it, and returns the node ID.
///
/// Stores the token, in a file named after `purpose`, until the response has arrived: an enrolled node ID is certified
/// again only for the same token.
pub(crate) async fn join_by_own_token(
    client: &Client,
    config: &Valid,
    via: &str,
    purpose: &str,
    name: &str,
    roles: &str,
) -> anyhow::Result<u64> {
    // Also creates the directory.
    node::join_request(config)?;
    let kept = config.node_dir().join(format!("{purpose}.token"));
    let joined = match std::fs::read_to_string(&kept) {
        Ok(token) => join_with(config, &token, via).await.map(Some).or_else(|error| match error.downcast_ref() {
            // The token is no longer valid.
            Some(enrol::Error::Refused { status: 400..=428, .. }) => Ok(None),
            _ => Err(error),
        })?,
        Err(_) => None,
    };
    let (node, _) = match joined {
        Some(joined) => joined,
        None => {
            let token = new_join_token(client, name, roles).await?;
            private_file::replace(&kept, token.as_bytes())
                .with_context(|| format!("cannot write `{}`", kept.display()))?;
            join_with(config, &token, via).await?
        }
    };
    std::fs::remove_file(&kept).with_context(|| format!("cannot remove `{}`", kept.display()))?;
    Ok(node)
}

async fn wait_for(client: &Client, within: Duration, is: impl Fn(&ClusterView) -> bool) -> anyhow::Result<()> {
    let deadline = tokio::time::Instant::now() + within;
    loop {
        // Errors are ignored: the brokers may respond again before the deadline.
        if client.read::<ClusterView>("/api/v1/cluster", &[]).await.is_ok_and(|view| is(&view)) {
            return Ok(());
        }
        if tokio::time::Instant::now() >= deadline {
            bail!("timed out after {} s; run the command again", within.as_secs());
        }
        tokio::time::sleep(POLL).await;
    }
}

fn seed(peer: &Value) -> anyhow::Result<Seed> {
    const INVALID: &str = "the response contains an invalid broker entry";
    let PeerView { node, peer, .. } = serde_json::from_value(peer.clone()).context(INVALID)?;
    Ok(Seed { node: node.parse().context(INVALID)?, peer })
}

/// Creates a join token for one broker that joins immediately.
async fn new_join_token(client: &Client, name: &str, roles: &str) -> anyhow::Result<String> {
    let body = NewKey::single_use(KeyKind::Broker, name, roles, 600);
    let answer: KeyMade = client.change(Method::POST, "/api/v1/keys", &body, Wait::Committed).await?;
    Ok(answer.secret)
}
