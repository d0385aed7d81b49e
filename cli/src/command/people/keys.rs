//! `selvedge token`, `key` and `code`: secrets that are shown only once.

use std::process::ExitCode;
use std::time::Duration;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::access::{self, NewToken, TokenList, TokenMade, TokenView};
use selvedge_api::enrolment::{self, KeyKind, KeyList, KeyMade, KeyView};
use serde::Serialize;

use super::made;
use crate::api::Wait;
use crate::args::Global;
use crate::install::JoinToken;
use crate::lookup::{self, Show};
use crate::{duration, output};

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Role {
    /// Read everything except secrets
    Auditor,
    /// Also disable and enable users and devices
    Helpdesk,
    /// Create codes and join tokens, and nothing else
    Enroller,
    /// Report facts about devices, and nothing else
    Reporter,
    /// Read everything except secrets, and change policies, identities and join tokens
    Admin,
    /// Also create and revoke administrators, and change the cluster
    Owner,
}

impl From<Role> for access::Role {
    fn from(role: Role) -> Self {
        match role {
            Role::Auditor => Self::Auditor,
            Role::Helpdesk => Self::Helpdesk,
            Role::Enroller => Self::Enroller,
            Role::Reporter => Self::Reporter,
            Role::Admin => Self::Admin,
            Role::Owner => Self::Owner,
        }
    }
}

#[derive(Debug, clap::Subcommand)]
pub enum Token {
    /// Create an API token; shown only once
    #[command(arg = output::json_flag())]
    Create {
        /// Unique name for the token
        name: String,
        /// `auditor` (reads everything except secrets), `helpdesk` (also disables and enables users and devices),
        /// `enroller` (creates codes and join tokens), `reporter` (reports device posture), `admin` (changes policies,
        /// identities and join tokens) or `owner` (also creates and revokes administrators, and changes the cluster)
        #[arg(long, value_enum, hide_possible_values = true)]
        role: Role,
        /// How long the token is valid; the owner's token that expires last stays valid
        #[arg(long, value_parser = duration::parse, default_value = "365d")]
        life: Duration,
        /// For a reporter: a source that it may report for; may be repeated (default: any that no other reporter has used)
        #[arg(long, value_name = "NAME")]
        source: Vec<String>,
    },
    /// List tokens, without their secrets
    #[command(arg = output::json_flag())]
    List,
    /// Show a token, without its secret
    Show(Show),
    /// Revoke a token
    #[command(aliases = ["delete", "rm"])]
    #[command(arg = output::json_flag())]
    Revoke {
        /// Name or ID of the token
        #[arg(value_name = "TOKEN")]
        id: String,
    },
}

pub(crate) async fn token(command: Token, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    match command {
        Token::Create { name, role, life, source } => {
            let body = NewToken { name, role: role.into(), life_s: life.as_secs(), sources: source };
            let answer: Verbatim<TokenMade> =
                client.change(Method::POST, "/api/v1/tokens", &body, Wait::Committed).await?;
            secret(&answer, &answer.id, "token", &answer.token)
        }
        Token::List => {
            let answer: Verbatim<TokenList> = client.read("/api/v1/tokens", &[]).await?;
            if output::is_json() {
                output::json(&answer)?;
                return Ok(ExitCode::SUCCESS);
            }
            let row = |token: &TokenView| {
                let until = token.expires_ms.map(output::moment).unwrap_or_default();
                output::cells![token.id, token.name, token.role, until, token.valid, token.revoked, token.made_by]
            };
            let headers = ["id", "name", "role", "valid until", "valid", "revoked", "created by"];
            output::table(&headers, answer.tokens.iter().map(row))?;
            Ok(ExitCode::SUCCESS)
        }
        Token::Show(show) => show.run::<TokenView>(global).await,
        Token::Revoke { id } => {
            let path = format!("/api/v1/tokens/{}", lookup::id::<TokenView>(&client, &id, &[]).await?);
            let answer = client.change(Method::DELETE, &path, &(), Wait::Committed).await?;
            made::changed(answer, "revoked")
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// A connector in a connector group
    Connector,
    /// An instance of a workload
    Workload,
    /// A user's device
    Device,
    /// A broker
    Broker,
    /// A gateway of a site
    Gateway,
    /// An agent of a site
    Agent,
    /// A portal of a portal group
    Portal,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Connector => "connector",
            Self::Workload => "workload",
            Self::Device => "device",
            Self::Broker => "broker",
            Self::Gateway => "gateway",
            Self::Agent => "agent",
            Self::Portal => "portal",
        }
    }
}

impl From<Kind> for KeyKind {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Connector => Self::Connector,
            Kind::Workload => Self::Workload,
            Kind::Device => Self::Device,
            Kind::Broker => Self::Broker,
            Kind::Gateway => Self::Gateway,
            Kind::Agent => Self::Agent,
            Kind::Portal => Self::Portal,
        }
    }
}

const KEY_EXAMPLES: &str = "\
Examples:
  selvedge key create --kind connector --target frankfurt
  selvedge key create --kind workload --target billing --uses 20 --life 7d";

#[derive(Debug, clap::Subcommand)]
pub enum Key {
    /// Create a join token; shown only once
    #[command(after_help = KEY_EXAMPLES)]
    #[command(arg = output::json_flag())]
    Create {
        /// What the token enrols: `connector`, `gateway`, `agent`, `portal`, `workload`, `device` or `broker`
        #[arg(long, value_enum, hide_possible_values = true)]
        kind: Kind,
        /// Connector group, portal group, site, workload, user (NAME or DIRECTORY/NAME) or roles of a broker (default: all)
        #[arg(long, default_value = "", hide_default_value = true)]
        target: String,
        /// Label for the token (default: the target)
        #[arg(long)]
        name: Option<String>,
        /// How many times the token can be used
        #[arg(long, default_value_t = 1)]
        uses: u32,
        /// How long the token is valid
        #[arg(long, value_parser = duration::parse, default_value = "24h")]
        life: Duration,
        /// For connectors that scale automatically: remove each one from the cluster once it has been offline for an hour
        #[arg(long)]
        ephemeral: bool,
    },
    /// List join tokens, without their secrets
    #[command(arg = output::json_flag())]
    List {
        /// List the valid credentials created by `user/NAME` or `token/NAME`, including API and SCIM tokens
        #[arg(long, value_name = "WHO")]
        made_by: Option<String>,
    },
    /// Show a join token, without its secret
    Show(Show),
    /// Revoke a join token; machines that have used it stay enrolled
    #[command(aliases = ["delete", "rm"])]
    #[command(arg = output::json_flag())]
    Revoke {
        /// Name or ID of the join token
        #[arg(value_name = "TOKEN", required_unless_present = "made_by")]
        id: Option<String>,
        /// Revoke all credentials created by `user/NAME` or `token/NAME`, including API and SCIM tokens
        #[arg(long, value_name = "WHO", conflicts_with = "id")]
        made_by: Option<String>,
    },
    /// Take over the API tokens, join tokens and join rules of an offboarded administrator
    ///
    /// Until then their API tokens and join tokens are suspended. Their secrets stay the same, so
    /// replace any that the former administrator may still know. Their open invitations and one-time codes are revoked.
    #[command(arg = output::json_flag())]
    Adopt {
        /// `user/NAME`, `token/NAME`, or the ID of either
        #[arg(long, value_name = "WHO")]
        made_by: String,
    },
}

pub(crate) async fn key(command: Key, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Key::Create { kind, mut target, name, uses, life, ephemeral } => {
            if target.is_empty() && kind != Kind::Broker {
                target = crate::command::machines::machine::default_target(kind, "--target", global).await?;
            }
            create(NewKey { kind, target, name, uses, life, ephemeral }, None, global).await
        }
        Key::Show(show) => show.run::<KeyView>(global).await,
        Key::Adopt { made_by } => made::adopt(made_by, global).await,
        Key::List { made_by: Some(maker) } => made::list(&maker, global).await,
        Key::Revoke { made_by: Some(maker), .. } => made::revoke(&maker, global).await,
        Key::List { .. } => {
            let answer: Verbatim<KeyList> = crate::command::client(global)?.read("/api/v1/keys", &[]).await?;
            if output::is_json() {
                output::json(&answer)?;
                return Ok(ExitCode::SUCCESS);
            }
            let headers = ["id", "kind", "name", "target", "uses", "valid until", "revoked", "created by"];
            let row = |key: &KeyView| {
                let until = output::moment(key.expires_ms);
                let uses = format!("{} of {}", key.uses, key.uses_max);
                output::cells![key.id, key.kind, key.name, key.target, uses, until, key.revoked, key.made_by]
            };
            output::table(&headers, answer.keys.iter().map(row))?;
            Ok(ExitCode::SUCCESS)
        }
        Key::Revoke { id, .. } => {
            let client = crate::command::client(global)?;
            let path = format!("/api/v1/keys/{}", lookup::id::<KeyView>(&client, &id.unwrap_or_default(), &[]).await?);
            let answer = client.change(Method::DELETE, &path, &(), Wait::Committed).await?;
            crate::command::changed(&answer, "revoked")
        }
    }
}

#[derive(Debug, clap::Subcommand)]
pub enum Code {
    /// Create a one-time code that lets a user enrol a device; shown only once
    #[command(arg = output::json_flag())]
    Create {
        /// User, as NAME or DIRECTORY/NAME
        #[arg(long)]
        user: String,
        /// How long the code is valid
        #[arg(long, value_parser = duration::parse, default_value = "1h")]
        life: Duration,
    },
}

pub(crate) async fn code(command: Code, global: &Global) -> anyhow::Result<ExitCode> {
    let Code::Create { user, life } = command;
    create(NewKey { kind: Kind::Device, target: user, name: None, uses: 1, life, ephemeral: false }, None, global).await
}

/// Creates and prints a join token.
pub(crate) async fn join_token(
    name: String,
    roles: String,
    life: Duration,
    global: &Global,
) -> anyhow::Result<ExitCode> {
    create(
        NewKey { kind: Kind::Broker, target: roles, name: Some(name), uses: 1, life, ephemeral: false },
        None,
        global,
    )
    .await
}

pub(crate) struct NewKey {
    pub kind: Kind,
    pub target: String,
    pub name: Option<String>,
    pub uses: u32,
    pub life: Duration,
    pub ephemeral: bool,
}

/// `machine` is the name for the command that joins.
pub(crate) async fn create(new: NewKey, machine: Option<&str>, global: &Global) -> anyhow::Result<ExitCode> {
    let NewKey { kind, target, name, uses, life, ephemeral } = new;
    let named = if target.is_empty() { kind.name().to_owned() } else { target.clone() };
    let name = name.unwrap_or(named);
    let body = enrolment::NewKey { kind: kind.into(), name, target, uses, life_s: life.as_secs(), ephemeral };
    let answer: Verbatim<KeyMade> =
        crate::command::client(global)?.change(Method::POST, "/api/v1/keys", &body, Wait::Committed).await?;
    let token = JoinToken::of(kind, &global.context()?.endpoints, &answer)?;
    if !output::is_json() {
        let until = output::moment(answer.expires_ms);
        let uses = if uses == 1 { "one use".to_owned() } else { format!("{uses} uses") };
        output::line(format_args!("valid until {until}, for {uses}"))?;
        say_how_to_join(&token, &answer, machine)?;
        output::line("The `enrol` commands, which install no service, take this secret instead:")?;
    }
    secret(&answer.with("join_token", token.reveal()), &answer.id, "secret", &answer.secret)
}

/// Prints the lines for the new machine. `made` is the API's answer.
pub(crate) fn say_how_to_join(token: &JoinToken, made: &KeyMade, machine: Option<&str>) -> anyhow::Result<()> {
    let name = machine.map(|name| format!(" --name '{}'", name.replace('\'', r"'\''"))).unwrap_or_default();
    output::line(format_args!("on that machine, run: {}{name}", token.command(None)))?;
    if let Some(url) = made.install_url.as_deref() {
        output::line(output::clean(&format!("or, to install first: {}{name}", token.command(Some(url)))))?;
    }
    token.container_hint().map_or(Ok(()), output::line)
}

/// Prints a response that contains a secret shown only once.
pub(crate) fn secret(answer: &impl Serialize, id: &str, label: &str, secret: &str) -> anyhow::Result<ExitCode> {
    if output::is_json() {
        output::json(answer)?;
    } else {
        output::line(format_args!("id     {}\n{label:<6} {}", output::clean(id), output::clean(secret)))?;
        output::line("Save it now: it is not shown again.")?;
    }
    Ok(ExitCode::SUCCESS)
}
