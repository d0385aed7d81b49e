//! `selvedge app server-config`: prints what a server needs in order to accept the brokers' credentials.

use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use ipnet::IpNet;
use selvedge_api::server_keys::ServerKeyView;
use selvedge_domain::name::{Host, Pattern};
use selvedge_domain::segment::parse_network;
use selvedge_domain::spec::{Kind, Segment, ServerKind};
use serde::Serialize;
use serde_json::json;

use super::target;
use crate::args::Global;
use crate::command::cluster::server_keys;
use crate::command::policy::object;
use crate::output;

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct ServerConfig {
    #[arg(help = target::HELP)]
    name: String,
    /// SSH and PostgreSQL: an address or network of the connectors, as the server sees them; may be repeated
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', value_parser = network)]
    from: Vec<IpNet>,
    /// The server's name or address as users type it, if the application has more than one
    #[arg(long, value_parser = host)]
    host: Option<Host>,
    /// The server's port, if the application has more than one
    #[arg(long)]
    port: Option<u16>,
}

#[derive(Serialize)]
struct File {
    path: &'static str,
    /// What to do with the content.
    note: &'static str,
    content: String,
}

pub(crate) async fn run(args: ServerConfig, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    let apps = object::list(&client, Kind::Segment).await?.objects;
    let app = target::find(&apps, &args.name)?;
    let (kind, name) = (app.credential(), &app.name);
    ensure!(
        kind != ServerKind::None,
        "application `{name}` has no credential: run `selvedge app set {name} --credential KIND`"
    );
    ensure!(
        kind == ServerKind::Kubernetes || !args.from.is_empty(),
        "add `--from` with the connectors' addresses, so that the server accepts credentials only from them"
    );
    let server = kind.server_name(&chosen_host(app, args.host)?, chosen_port(app, args.port)?);
    let list = server_keys::with_key(&client, kind).await?;
    let keys = Vec::from_iter(list.server_keys.iter().filter(|key| key.kind == kind.name()));
    let (files, then) = match kind {
        ServerKind::Ssh => (ssh(&server, &args.from, &keys), "Then run `sshd -t`, and reload sshd."),
        ServerKind::Postgres => {
            (postgres(&server, &args.from, &keys), "Then reload PostgreSQL. The roles must exist, with LOGIN.")
        }
        _ => (
            kubernetes(&server, &keys.first().context("no key")?.issuer_url, &list.broker_ca),
            "Then bind roles to the groups `selvedge:account:ACCOUNT` and `selvedge:group:GROUP`, or the user `selvedge:user:NAME`.",
        ),
    };
    if output::is_json() {
        output::json(&json!({ "server": server, "files": files }))?;
        return Ok(ExitCode::SUCCESS);
    }
    for File { path, note, content } in files {
        output::line(output::clean_lines(&format!("# {path}: {note}\n{content}")))?;
    }
    output::line(format_args!(
        "# {then}\n# Keep another way in: no credential is issued while the brokers have no quorum."
    ))?;
    Ok(ExitCode::SUCCESS)
}

fn ssh(server: &str, from: &[IpNet], keys: &[&ServerKeyView]) -> Vec<File> {
    let from = Vec::from_iter(from.iter().map(ToString::to_string)).join(",");
    let settings = format!(
        "Match Address {from}\n  TrustedUserCAKeys /etc/ssh/selvedge_ca.pub\n  \
         AuthorizedPrincipalsCommand /bin/echo %u@{server}\n  AuthorizedPrincipalsCommandUser nobody\n"
    );
    vec![
        File { path: "/etc/ssh/selvedge_ca.pub", note: "create it", content: anchors(keys) },
        File {
            path: "/etc/ssh/sshd_config.d/90-selvedge.conf",
            note: "create it, or append this to sshd_config",
            content: settings,
        },
        File {
            path: "/etc/ssh/sshd_config.d/10-selvedge-penalties.conf",
            note: "only with OpenSSH 9.8 or later, where one user's failed logins would lock out everybody behind a connector",
            content: format!("PerSourcePenaltyExemptList {from}\n"),
        },
    ]
}

fn postgres(server: &str, from: &[IpNet], keys: &[&ServerKeyView]) -> Vec<File> {
    let rule = |network| format!("hostssl all all {network} cert map=selvedge clientname=DN\n");
    let pattern = server.replace('.', "\\.").replace('[', "\\[").replace(']', "\\]");
    vec![
        File { path: "selvedge_ca.crt", note: "create it in the data directory", content: anchors(keys) },
        File {
            path: "postgresql.conf",
            note: "append this; the server needs a certificate of its own, and an existing `ssl_ca_file` takes the lines above instead",
            content: "ssl = on\nssl_ca_file = 'selvedge_ca.crt'\nlog_connections = on\n".to_owned(),
        },
        File {
            path: "pg_hba.conf",
            note: "put this before other lines for these addresses; no other line may use `cert` without an address and `map`",
            content: from.iter().map(rule).collect(),
        },
        File {
            path: "pg_ident.conf",
            note: "append this",
            content: format!("selvedge \"/^CN=([^,]+),OU={pattern},O=\" \\1\n"),
        },
    ]
}

fn kubernetes(server: &str, issuer: &str, broker_ca: &str) -> Vec<File> {
    let lines = String::from_iter(broker_ca.lines().map(|line| format!("        {line}\n")));
    let ca = if lines.is_empty() { lines } else { format!("      certificateAuthority: |\n{lines}") };
    let content = format!(
        "apiVersion: apiserver.config.k8s.io/v1beta1\nkind: AuthenticationConfiguration\njwt:\n  - issuer:\n      \
         url: {issuer}\n      audiences: [\"{server}\"]\n{ca}    claimMappings:\n      \
         username: {{claim: sub, prefix: \"selvedge:\"}}\n      groups: {{claim: groups, prefix: \"selvedge:\"}}\n"
    );
    let note =
        "create it, and start kube-apiserver (1.30 or later) with `--authentication-config`; it must reach the URL";
    vec![File { path: "/etc/kubernetes/authentication.yaml", note, content }]
}

fn anchors(keys: &[&ServerKeyView]) -> String {
    keys.iter().map(|key| key.trust_anchor.as_str()).collect()
}

fn chosen_host(app: &Segment, given: Option<Host>) -> anyhow::Result<Host> {
    let only = match (&app.hosts[..], &app.networks[..]) {
        ([name], []) if !name.starts_with('*') => Host::parse(name).ok(),
        ([], [network]) => parse_network(network)
            .filter(|it| it.prefix_len() == it.max_prefix_len())
            .map(|it| Host::Address(it.addr())),
        _ => None,
    };
    let is_own = |host: &Host| match host {
        Host::Name(name) => app.hosts.iter().any(|it| Pattern::parse(it).is_ok_and(|pattern| pattern.matches(name))),
        Host::Address(address) => app.networks.iter().filter_map(|it| parse_network(it)).any(|it| it.contains(address)),
    };
    if let Some(host) = given.as_ref().filter(|host| !is_own(host)) {
        bail!("application `{}` does not have the host `{host}`", app.name);
    }
    given.or(only).context("each server needs its own settings: add `--host` with its name")
}

fn chosen_port(app: &Segment, given: Option<u16>) -> anyhow::Result<u16> {
    match (given, &app.tcp[..]) {
        (Some(port), _) => Ok(port),
        (None, [only]) if !only.contains('-') => Ok(only.parse()?),
        _ => bail!("the application has several ports: add `--port`"),
    }
}

fn network(text: &str) -> Result<IpNet, String> {
    let parsed = text.parse().or_else(|_| text.parse::<std::net::IpAddr>().map(IpNet::from));
    parsed.map(|network: IpNet| network.trunc()).map_err(|_| format!("`{text}` is not an IP address or network"))
}

fn host(text: &str) -> Result<Host, String> {
    Host::parse(text).map_err(|error| error.to_string())
}
