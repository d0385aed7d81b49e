//! `selvedge kubernetes form`: the pods of a StatefulSet become one cluster without anybody's help.
//!
//! **Invariant:** a cluster is created only by the first pod, and only if neither the Secret nor any endpoint knows of one.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use reqwest::{Method, Url};
use selvedge_api::cluster::{BrokerView, ClusterView};
use selvedge_broker::config::Valid;
use selvedge_broker::node::{self, InitOptions};
use selvedge_client::command::host_name;
use selvedge_kubernetes::secret::Secret;
use selvedge_proto::{https, tls};
use serde::de::IgnoredAny;
use serde_json::Value;
use tokio::time::sleep;

use super::config::OfBroker;
use super::member::{enable_backups, join_by_own_token, save_root_key};
use crate::api::{self, Client, Wait};
use crate::args::Global;
use crate::context::{Context, Token};
use crate::{output, shutdown};

const RETRY: Duration = Duration::from_secs(2);
/// Keys of the Secret, and files in the node's directory until the Secret has them.
const ROOT_KEY: &str = "root.key";
const RECOVERY_KEY: &str = "recovery.key";

#[derive(Debug, clap::Args)]
pub struct Form {
    #[command(flatten)]
    of: OfBroker,
    /// The Secret in this pod's namespace that has the cluster's `pin` and an owner's `token`
    #[arg(long, value_name = "NAME")]
    secret: String,
    /// If the Secret has no `pin` and this is the first pod, create the cluster and fill the Secret, with `root.key` and `recovery.key` too
    #[arg(long, requires = "trust_domain")]
    create: bool,
    /// Trust domain of a new cluster, such as `example.com`; cannot be changed later
    #[arg(long, value_name = "DOMAIN")]
    trust_domain: Option<String>,
    /// Web listener of brokers that are members, as `https://HOST:PORT`; may be repeated
    #[arg(long, value_name = "URL", value_parser = api::endpoint, required = true)]
    endpoint: Vec<String>,
    /// Roles of a broker that joins, such as `edge,web` (default: all)
    #[arg(long, default_value = "", hide_default_value = true)]
    roles: String,
}

pub(crate) async fn run(args: Form, global: &Global) -> anyhow::Result<ExitCode> {
    let config = args.of.load(global)?.config;
    make_private(&config.data_dir).with_context(|| format!("cannot restrict `{}`", config.data_dir.display()))?;
    if node::pin(&config)?.is_some() && node::unshown_owner_token(&config)?.is_none() {
        output::line("this broker is a member already")?;
        return Ok(ExitCode::SUCCESS);
    }
    let (secret, stop) = (Secret::named(&args.secret).await?, shutdown::on_signal()?);
    let mut told = String::new();
    while let Some(attempt) = stop.run_until_cancelled(attempt(&args, &config, &secret)).await {
        let Err(error) = attempt else { return Ok(ExitCode::SUCCESS) };
        if told != output::chain(&error) {
            told = output::chain(&error);
            crate::command::warn(format_args!("{told}; retrying"));
        }
        stop.run_until_cancelled(sleep(RETRY)).await;
    }
    anyhow::bail!("stopped before this broker had become a member")
}

/// Takes back the access that the kubelet gives to the pod's `fsGroup`, with which a broker refuses its keys.
fn make_private(path: &Path) -> std::io::Result<()> {
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(()) };
    let mode = found.permissions().mode();
    if !found.is_symlink() && mode & 0o077 != 0 {
        fs::set_permissions(path, Permissions::from_mode(mode & 0o700))?;
    }
    if found.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| make_private(&entry?.path()))?;
    }
    Ok(())
}

async fn attempt(args: &Form, config: &Valid, secret: &Secret) -> anyhow::Result<()> {
    let name = &args.secret;
    let values = secret.read().await.with_context(|| format!("cannot read the Secret `{name}`"))?;
    if let Some(own) = node::pin(config)? {
        ensure!(
            values.get("pin").is_none_or(|pin| *pin == own.to_string()),
            "the Secret `{name}` is another cluster's"
        );
        return hand_over(config, secret).await;
    }
    if let Some(pin) = values.get("pin") {
        let token = values.get("token").with_context(|| format!("the Secret `{name}` has no `token`"))?;
        let context = Context { endpoints: args.endpoint.clone(), pin: pin.parse()?, token: Token::new(token) };
        let advice = format!(
            "cannot join the cluster of the Secret `{name}` yet (only if the volumes of all its brokers are gone, empty the Secret)"
        );
        return join(args, config, &Client::new(&context, None)?).await.context(advice);
    }
    let is_first = args.create && host_name()?.split('.').next().is_some_and(|pod| pod.ends_with("-0"));
    let domain = args.trust_domain.as_deref().filter(|_| is_first);
    let domain = domain.with_context(|| format!("the Secret `{name}` has no `pin` yet"))?;
    for endpoint in &args.endpoint {
        // Nothing secret is sent, and the response can only prevent a new cluster.
        let response =
            https::post_trusting(&address(endpoint)?, tls::unverified_web_client()?, "/enrol/v1/site", "{}").await;
        let advice = format!("put its `pin` and an owner's `token` into the Secret `{name}`");
        match Probe::of(response) {
            Probe::NoCluster => {}
            Probe::Cluster => anyhow::bail!("a cluster answers at {endpoint}: {advice}"),
            Probe::Unclear(why) => ensure!(
                values.get("create").is_some_and(|value| value == "true"),
                "cannot tell whether a cluster is at {endpoint} ({why}): if so, {advice}; if not, set the key `create` of that Secret to `true`"
            ),
        }
    }
    let made = node::init(config, &InitOptions::new(domain))?;
    save_root_key(&made, &config.node_dir().join(ROOT_KEY))?;
    if config.backup.enabled {
        enable_backups(config, &made.pin, Some(&config.node_dir().join(RECOVERY_KEY)))?;
    }
    hand_over(config, secret).await
}

/// What an endpoint's response to `/enrol/v1/site` shows. Its certificate shows nothing: a proxy may terminate TLS.
enum Probe {
    Cluster,
    /// Nothing listens, or another site does.
    NoCluster,
    Unclear(String),
}

impl Probe {
    fn of(response: Result<(u16, Vec<u8>), https::Error>) -> Self {
        let (status, body) = match response {
            Ok(response) => response,
            // A broker completes the handshake for any name.
            Err(https::Error::Unreachable { .. } | https::Error::Handshake { .. }) => return Self::NoCluster,
            Err(error) => return Self::Unclear(error.to_string()),
        };
        let json = serde_json::from_slice::<Value>(&body).ok();
        let has = |field: &str| json.as_ref().is_some_and(|json| json.get(field).is_some());
        // From a broker that refuses the request, or is too old to know it.
        let is_problem = ["code", "title", "detail", "status"].into_iter().all(has);
        // From a proxy whose brokers may be down. Cloudflare has statuses of its own.
        let is_temporary = matches!(status, 429 | 502..=504 | 520..=530);
        if status == 200 && has("public_url") {
            Self::Cluster
        } else if is_problem || is_temporary {
            Self::Unclear(format!("HTTP status {status}"))
        } else {
            Self::NoCluster
        }
    }
}

/// Moves a new cluster's credentials into the Secret. Can be repeated after an interruption.
async fn hand_over(config: &Valid, secret: &Secret) -> anyhow::Result<()> {
    let pin = node::pin(config)?.context("the cluster has not been created")?.to_string();
    let token = node::unshown_owner_token(config)?.context("the owner's token is missing")?;
    let read = |name| Some((name, fs::read_to_string(config.node_dir().join(name)).ok()?));
    let keys = Vec::from_iter([ROOT_KEY, RECOVERY_KEY].into_iter().filter_map(read));
    let mut values = BTreeMap::from([("pin", &*pin), ("token", &*token)]);
    values.extend(keys.iter().map(|(name, key)| (*name, key.as_str())));
    // The permission was for this cluster only.
    if secret.read().await.context("cannot read the Secret")?.contains_key("create") {
        values.insert("create", "false");
    }
    secret.add(&values).await.context("cannot write the Secret")?;
    for (name, _) in &keys {
        fs::remove_file(config.node_dir().join(name))?;
    }
    node::never_show_owner_token(config)?;
    output::line(format_args!("created the cluster; its fingerprint is {pin}"))
}

async fn join(args: &Form, config: &Valid, client: &Client) -> anyhow::Result<()> {
    let own = node::join_request(config)?.node.to_string();
    let view: ClusterView = client.read("/api/v1/cluster", &[]).await?;
    // A StatefulSet never has two pods of one name, so this is the same pod with a volume that it has lost.
    let is_former =
        |row: &&BrokerView| row.name == config.name && row.host == config.host && row.node != own && !row.removed;
    for former in view.brokers.iter().filter(is_former) {
        let is_up = former.this || former.leader || former.sessions.is_some();
        ensure!(!is_up, "another broker with the name `{}` is running", config.name);
        let node = output::cell(&former.node);
        client
            .change::<IgnoredAny>(Method::DELETE, &format!("/api/v1/cluster/brokers/{node}"), &(), Wait::Committed)
            .await?;
        output::line(format_args!("removed node {node}, whose volume is lost"))?;
    }
    let mut joined = Err(anyhow::anyhow!("no endpoint is given"));
    for endpoint in &args.endpoint {
        joined = join_by_own_token(client, config, &address(endpoint)?, "form", &config.name, &args.roles).await;
        if joined.is_ok() {
            break;
        }
    }
    output::line(format_args!("joined as node {}", joined?))
}

/// `host:port` of an endpoint.
fn address(endpoint: &str) -> anyhow::Result<String> {
    let url = Url::parse(endpoint)?;
    Ok(format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or(443)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe(status: u16, body: &str) -> Probe {
        Probe::of(Ok((status, body.as_bytes().to_vec())))
    }

    #[test]
    fn another_site_is_not_a_cluster() {
        for (status, body) in [(200, "<html>"), (200, "{}"), (302, ""), (404, r#"{"code": 404}"#), (501, "")] {
            assert!(matches!(probe(status, body), Probe::NoCluster), "{status} {body}");
        }
    }

    #[test]
    fn a_broker_or_a_proxy_that_may_hide_one_prevents_a_second_cluster() {
        assert!(matches!(probe(200, r#"{"public_url": "https://access.example.com"}"#), Probe::Cluster));
        let old = r#"{"code": "not_found", "title": "not found", "detail": "no such path", "status": 404}"#;
        for found in [probe(404, old), probe(502, ""), Probe::of(Err(https::Error::TimedOut("a:443".to_owned())))] {
            assert!(matches!(found, Probe::Unclear(_)));
        }
    }
}
