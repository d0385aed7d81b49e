//! `selvedge cluster`: creates or joins a cluster on this machine, and inspects and changes it through the API.

pub mod backup;
pub mod broker;
#[cfg(feature = "broker")]
pub(super) mod broker_run;
pub mod ca;
#[cfg(feature = "broker")]
pub mod chaos;
#[cfg(feature = "broker")]
pub mod config;
#[cfg(feature = "broker")]
pub mod doctor;
#[cfg(feature = "broker")]
pub(super) mod form;
pub mod health;
#[cfg(feature = "broker")]
pub mod member;
#[cfg(feature = "broker")]
mod offline;
pub mod organisation;
pub mod release;
#[cfg(feature = "broker")]
pub mod rescue;
#[cfg(feature = "broker")]
pub mod restore;
pub(crate) mod server_keys;
mod votes;

use std::io::Write as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::builder::PossibleValuesParser;
use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::cluster::{
    ClusterView, Drain, NewLimit, Rotate, SecretKeyList, SecretKeyView, Settings, Transfer, Version,
};
use selvedge_domain::limits::Limit;
use selvedge_domain::rows::SecretScope;
use serde::de::IgnoredAny;
use serde_json::json;

use crate::api::{Client, Wait};
use crate::args::Global;
use crate::{duration, output};

const SECRET_KEYS: &str = "/api/v1/cluster/secret-keys";
/// Default roles of a learner.
const LEARNER_ROLES: &str = "issuer,web,edge";

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    #[cfg(feature = "broker")]
    /// Create a cluster on this machine; then start it with `selvedge broker`
    Init(member::Init),
    #[cfg(feature = "broker")]
    /// Join this machine to a running cluster as a broker; then start it with `selvedge broker`
    Join(member::Join),
    /// Create a join token, which lets one machine join as a broker; shown only once
    Token(Token),
    /// Create a join token for a learner: a broker without a vote until it is promoted
    AddLearner(Token),
    #[cfg(feature = "broker")]
    /// Replace a lost broker with a new one; if interrupted, run it again to continue
    Replace(member::Replace),
    /// Show members, roles, regions, leader, term, applied index and lag
    #[command(arg = output::json_flag())]
    Status,
    #[cfg(feature = "broker")]
    /// Diagnose this machine's services, running or not; exits with 1 on warnings, 2 on errors
    ///
    /// `--config` also takes the configuration of a connector, gateway, agent or portal.
    Doctor(doctor::Args),
    /// Stop new sessions on a broker, move its clients to others, and wait for its sessions to end
    ///
    /// Sessions that are still open at the deadline are closed. The drain continues if this command is interrupted or the
    /// broker restarts, until `--undo`.
    Drain(DrainBroker),
    /// Make a learner a voter once it has caught up
    Promote {
        /// Name or node ID
        broker: String,
    },
    /// Make a voter a learner that is not allowed to vote; if it leads, it hands over leadership first
    Demote {
        /// Name or node ID
        broker: String,
    },
    /// Show or configure the autopilot, which spreads votes over regions and replaces dead voters
    ///
    /// It chooses among the brokers with the role `voter`: `promote` grants that role, and `demote` withdraws it.
    Autopilot(votes::Autopilot),
    /// Remove a broker permanently; if it leads, it hands over leadership first
    Remove(RemoveBroker),
    /// Transfer leadership to another voter
    Transfer {
        /// Name or node ID of the new leader (default: the voter with the most complete log)
        #[arg(long)]
        to: Option<String>,
    },
    /// Finalise an upgrade once every broker runs the new build; you cannot downgrade afterwards
    #[command(arg = output::json_flag())]
    Finalise {
        /// Do not write a backup first
        #[arg(long)]
        no_backup: bool,
        /// Only show who would gain and who would lose access
        #[arg(long, conflicts_with = "rules")]
        dry_run: bool,
        /// New cluster version (default: the newest that a broker supports)
        #[arg(id = "rules", value_name = "VERSION")]
        version: Option<u32>,
    },
    #[cfg(feature = "broker")]
    /// Save and inspect snapshots of the state
    #[command(subcommand)]
    Snapshot(restore::Snapshot),
    #[cfg(feature = "broker")]
    /// Restore a cluster from a snapshot, with this machine as its first broker; then start it with `selvedge broker`
    ///
    /// For use when all brokers are lost. Begins the cluster's next epoch. Because the snapshot may be older than a
    /// revocation, every user, device, workload and connector in it is quarantined until released; `--revocations`
    /// applies later revocations.
    Restore(restore::Restore),
    #[cfg(feature = "broker")]
    /// Recover a cluster from surviving data directories, with this machine as its first broker
    ///
    /// For use when a majority of the voters is lost, or all machines but not their disks. Begins the cluster's next
    /// epoch, from the directory with the most complete log of the newest epoch. All brokers must be stopped; the
    /// directories are only read.
    Recover(restore::Recover),
    /// Re-enable identities quarantined by a restore; users are released when their directory pushes them again
    Release(release::Release),
    /// Readmit a machine whose certificate expired long ago, or is newer than a restored backup
    Readmit(super::machines::readmit::Readmit),
    /// Set cluster time forward after the brokers' clocks jumped by more than an hour
    ///
    /// To take it back, use `selvedge cluster rewind-time`.
    SetTime(release::SetTime),
    #[cfg(feature = "broker")]
    /// Take cluster time back to this machine's clock; run it as root on a voter
    ///
    /// For use after brokers ran with their clocks ahead. Correct the clocks first. Expired credentials stay expired.
    RewindTime(rescue::RewindTime),
    #[cfg(feature = "broker")]
    /// Show or restrict offline access on this broker; run it as root there, with or without a quorum
    #[command(subcommand)]
    Offline(offline::Command),
    #[cfg(feature = "broker")]
    /// Get an owner's token and invitation without signing in; run it as root on a voter
    RecoverOwner(rescue::RecoverOwner),
    /// Show or change the cluster's limits; lowering a limit removes nothing that exists
    #[command(arg = output::json_flag())]
    Limit {
        /// Limit to change
        #[arg(value_parser = PossibleValuesParser::new(Limit::ALL.map(Limit::name)), requires = "value")]
        limit: Option<String>,
        /// New value
        value: Option<u64>,
    },
    /// Show or rotate the keys that encrypt stored secrets
    ///
    /// Brokers receive their keys automatically, including brokers that join later. After a broker was
    /// removed or compromised, use `--rotate`: every secret is re-encrypted within seconds and the previous keys are
    /// deleted.
    #[command(arg = output::json_flag())]
    SecretKeys {
        /// Create new keys
        #[arg(long)]
        rotate: bool,
        /// Rotate only the key of every broker (`brokers`) or only that of brokers that serve `web`
        #[arg(long, requires = "rotate", value_parser = PossibleValuesParser::new(SecretScope::ALL.map(SecretScope::name)))]
        scope: Option<String>,
    },
    /// List or rotate the keys that sign users in to SSH, Kubernetes and PostgreSQL servers
    #[command(arg = output::json_flag())]
    ServerKeys(server_keys::ServerKeys),
    /// Change how long brokers continue without a quorum
    #[command(arg = output::json_flag())]
    Settings {
        /// Freshness lease: how long a broker forwards traffic without a quorum
        #[arg(long, value_parser = duration::parse)]
        lease: Duration,
        /// Grace period: how long sessions then stay paused before they are closed
        #[arg(long, value_parser = duration::parse)]
        hold: Duration,
    },
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Token {
    /// Label for the token
    #[arg(long, default_value = "join")]
    name: String,
    /// Roles of the broker, separated by commas: voter, issuer, web, edge (default: all; for a learner all but voter)
    #[arg(long, value_name = "ROLES")]
    roles: Option<String>,
    /// How long the token is valid
    #[arg(long, value_parser = duration::parse, default_value = "1h")]
    life: Duration,
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct DrainBroker {
    /// Name or node ID of the broker
    broker: String,
    /// How long sessions may take to end
    #[arg(long, value_parser = duration::parse, default_value = "8h")]
    deadline: Duration,
    /// End the drain and accept new sessions again
    #[arg(long, conflicts_with = "deadline")]
    undo: bool,
    /// Return immediately instead of waiting for the sessions to end
    #[arg(long)]
    detach: bool,
    /// Wait until the change is `committed` by a majority or `enforced` by every broker
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    wait: Wait,
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct RemoveBroker {
    /// Name or node ID
    broker: String,
    /// Wait until the change is `committed` by a majority or `enforced` by every broker
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    wait: Wait,
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        #[cfg(feature = "broker")]
        Command::Init(init) => return member::init(init, global),
        #[cfg(feature = "broker")]
        Command::Join(args) => return member::join(args, global).await,
        Command::Token(Token { name, roles, life }) => {
            return super::people::keys::join_token(name, roles.unwrap_or_default(), life, global).await;
        }
        Command::AddLearner(Token { name, roles, life }) => {
            let roles = roles.unwrap_or_else(|| LEARNER_ROLES.to_owned());
            if roles.split(',').any(|role| role.trim() == "voter") {
                bail!("a learner cannot have the role `voter`; for a voter, use `selvedge cluster token`");
            }
            return super::people::keys::join_token(name, roles, life, global).await;
        }
        #[cfg(feature = "broker")]
        Command::Replace(args) => return member::replace(args, global).await,
        #[cfg(feature = "broker")]
        Command::Doctor(args) => return doctor::run(args, global).await,
        #[cfg(feature = "broker")]
        Command::Snapshot(command) => return restore::snapshot(command, global).await,
        #[cfg(feature = "broker")]
        Command::Restore(args) => return restore::restore(args, global).await,
        #[cfg(feature = "broker")]
        Command::Recover(args) => return restore::recover(args, global).await,
        Command::Readmit(args) => return super::machines::readmit::run(args, global).await,
        Command::Release(args) => return release::release(args, global).await,
        #[cfg(feature = "broker")]
        Command::RewindTime(args) => return rescue::rewind_time(args, global).await,
        #[cfg(feature = "broker")]
        Command::RecoverOwner(args) => return rescue::recover_owner(args, global).await,
        #[cfg(feature = "broker")]
        Command::Offline(command) => return offline::run(command, global).await,
        Command::SetTime(args) => return release::set_time(args, global).await,
        Command::Status => return status(&super::client(global)?).await,
        _ => {}
    }
    let client = super::client(global)?;
    match command {
        Command::Token(_)
        | Command::AddLearner(_)
        | Command::Release(_)
        | Command::Readmit(_)
        | Command::SetTime(_)
        | Command::Status => Ok(ExitCode::SUCCESS),
        #[cfg(feature = "broker")]
        Command::Init(_)
        | Command::Join(_)
        | Command::Replace(_)
        | Command::Doctor(_)
        | Command::RewindTime(_)
        | Command::Offline(_)
        | Command::RecoverOwner(_)
        | Command::Snapshot(_)
        | Command::Restore(_)
        | Command::Recover(_) => Ok(ExitCode::SUCCESS),
        Command::Drain(DrainBroker { broker, deadline, undo, detach, wait }) => {
            let node = node_of(&client, &broker).await?;
            let path = format!("/api/v1/cluster/brokers/{node}/drain");
            let deadline_ms = (!undo).then(|| u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX));
            let body = Drain { draining: !undo, deadline_ms };
            let answer = client.change(Method::POST, &path, &body, wait).await?;
            if undo || detach {
                return super::changed(&answer, if undo { "accepting new sessions" } else { "draining" });
            }
            drained(&client, &node).await
        }
        Command::Promote { broker } => {
            let path = format!("/api/v1/cluster/brokers/{}/promote", node_of(&client, &broker).await?);
            client.change::<IgnoredAny>(Method::POST, &path, &(), Wait::Committed).await?;
            output::line("promoted to voter")?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Demote { broker } => votes::demote(&client, &broker).await,
        Command::Autopilot(args) => votes::autopilot(&client, args).await,
        Command::Remove(RemoveBroker { broker, wait }) => {
            let path = format!("/api/v1/cluster/brokers/{}", node_of(&client, &broker).await?);
            let answer = client.change(Method::DELETE, &path, &(), wait).await?;
            super::changed(&answer, "removed")
        }
        Command::Transfer { to } => {
            let to = match to {
                Some(broker) => Some(node_of(&client, &broker).await?),
                None => None,
            };
            client
                .change::<IgnoredAny>(Method::POST, "/api/v1/cluster/transfer", &Transfer { to }, Wait::Committed)
                .await?;
            output::line("leadership transferred")?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Finalise { no_backup, dry_run, version } => {
            let view: ClusterView = client.read("/api/v1/cluster", &[]).await?;
            let Some(version) = version.or(view.version_next) else {
                if output::is_json() {
                    output::json(&json!({ "version": view.version }))?;
                } else {
                    output::line(format_args!("nothing to finalise: cluster version {} is the newest", view.version))?;
                }
                return Ok(ExitCode::SUCCESS);
            };
            if dry_run {
                let access = super::policy::simulate::of_finalising(&client).await?;
                match output::is_json() {
                    true => output::json(&json!({ "version": version, "access": access }))?,
                    false => access.iter().try_for_each(super::policy::effects::preview)?,
                }
                return Ok(ExitCode::SUCCESS);
            }
            if !no_backup && version > view.version {
                backup::before_finalising(&client).await?;
            }
            let body = Version { version };
            // The backups are already written, or not wanted.
            let query = [("backup", "false".to_owned())];
            let answer =
                client.change_with(Method::PUT, "/api/v1/cluster/version", &query, &body, Wait::Committed).await?;
            super::changed(&answer, &format!("upgraded to cluster version {version}"))
        }
        Command::Limit { limit: Some(limit), value } => {
            let body = NewLimit { limit: selvedge_api::named(&limit)?, value: value.context("specify the new value")? };
            let answer = client.change(Method::PUT, "/api/v1/cluster/limits", &body, Wait::Committed).await?;
            super::changed(&answer, "limit changed")
        }
        Command::Limit { limit: None, .. } => {
            let view: ClusterView = client.read("/api/v1/cluster", &[]).await?;
            if output::is_json() {
                output::json(&view.limits)?;
                return Ok(ExitCode::SUCCESS);
            }
            let row = |limit: Limit| output::cells![limit.name(), view.limits.get(limit.name())];
            output::table(&["limit", "value"], Limit::ALL.map(row))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::ServerKeys(args) => server_keys::run(args, &client).await,
        Command::SecretKeys { rotate: true, scope } => {
            let scopes =
                scope.map_or_else(|| SecretScope::ALL.map(|scope| scope.name().to_owned()).to_vec(), |s| vec![s]);
            for scope in scopes {
                let body = Rotate { scope: selvedge_api::named(&scope)? };
                let answer = client.change(Method::POST, SECRET_KEYS, &body, Wait::Committed).await?;
                // Only waiting for enforcement can give another exit code.
                let _ = super::changed(&answer, &format!("new key for `{scope}`"))?;
            }
            if !output::is_json() {
                output::line("Re-encrypting every secret; the previous keys are deleted afterwards.")?;
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::SecretKeys { .. } => {
            let view: Verbatim<SecretKeyList> = client.read(SECRET_KEYS, &[]).await?;
            if output::is_json() {
                output::json(&view)?;
                return Ok(ExitCode::SUCCESS);
            }
            let row = |key: &SecretKeyView| {
                output::cells![
                    key.scope,
                    key.number,
                    output::moment(key.made_ms),
                    key.secrets,
                    key.brokers,
                    key.lacking
                ]
            };
            output::table(
                &["scope", "number", "created", "secrets", "brokers", "missing on"],
                view.secret_keys.iter().map(row),
            )?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Settings { lease, hold } => {
            let body = Settings { lease_ms: Some(ms(lease)), hold_ms: Some(ms(hold)), journal_keep_ms: None };
            let answer = client.change(Method::PUT, "/api/v1/cluster/settings", &body, Wait::Committed).await?;
            super::changed(&answer, "settings changed")
        }
    }
}

pub(super) fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Waits until a draining broker has no sessions left, and reports how many were cut.
async fn drained(client: &Client, node: &str) -> anyhow::Result<ExitCode> {
    let (mut heard, mut said) = (Instant::now(), None);
    loop {
        let view: ClusterView = client.read("/api/v1/cluster", &[]).await?;
        let row =
            view.brokers.iter().find(|row| row.node == node).with_context(|| format!("broker `{node}` not found"))?;
        anyhow::ensure!(row.draining, "the drain was cancelled");
        if let (Some(true), Some(sessions)) = (row.drains, row.sessions) {
            heard = Instant::now();
            if sessions == 0 {
                let cut = row.sessions_cut.unwrap_or(0);
                if output::is_json() {
                    output::json(&json!({ "node": node, "sessions_cut": cut }))?;
                } else {
                    output::line(format_args!("drained sessions_cut={cut}"))?;
                }
                return Ok(ExitCode::SUCCESS);
            }
            if said.replace(sessions) != Some(sessions) {
                let until = row.drain_until_ms.map(output::moment).unwrap_or_default();
                // Ignored: the terminal may be closed, and the drain continues.
                let _ = writeln!(std::io::stderr(), "{sessions} sessions left; deadline {until}");
            }
        }
        anyhow::ensure!(
            heard.elapsed() < UNHEARD_MAX,
            "lost contact with the broker; the drain continues when it is back"
        );
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// Interval between checks of a draining broker.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a draining broker may be unreachable before the command gives up.
const UNHEARD_MAX: Duration = Duration::from_secs(15);

/// Returns the node ID of a broker given by name or node ID.
pub(super) async fn node_of(client: &Client, broker: &str) -> anyhow::Result<String> {
    if broker.chars().all(|c| c.is_ascii_digit()) {
        return Ok(broker.to_owned());
    }
    let view: ClusterView = client.read("/api/v1/cluster", &[]).await?;
    let named = view.brokers.iter().find(|row| row.name == broker && !row.removed);
    named.map(|row| row.node.clone()).with_context(|| format!("broker `{broker}` not found"))
}

/// The cluster as its leader sees it, or else as any broker does.
pub(super) async fn view(client: &Client) -> anyhow::Result<Verbatim<ClusterView>> {
    let mut view: Verbatim<ClusterView> = client.read("/api/v1/cluster", &[]).await?;
    // Only the leader knows how far behind the others are.
    let leader = view.brokers.iter().find(|row| row.leader && !row.this);
    if let Some(leader) = leader.and_then(|row| client.at(&row.web))
        && let Ok(of_leader) = leader.read::<Verbatim<ClusterView>>("/api/v1/cluster", &[]).await
        && of_leader.leader.as_ref() == Some(&of_leader.this)
    {
        view = of_leader;
    }
    Ok(view)
}

async fn status(client: &Client) -> anyhow::Result<ExitCode> {
    let view = view(client).await?;
    let leader = view.brokers.iter().find(|row| row.leader).map(|row| &row.name);
    if output::is_json() {
        output::json(&view.with("leader_name", leader))?;
        return Ok(ExitCode::SUCCESS);
    }
    output::line(format_args!(
        "cluster {}  trust domain {}  term {}  leader {}  version {}\naccording to {}: position {}, applied {} of {}, policy revision {}, lease {} of {} ms left\n",
        output::cell(&view.cluster_id),
        output::cell(&view.trust_domain),
        view.term,
        output::cell(&leader),
        view.version,
        output::cell(&view.brokers.iter().find(|row| row.this).map(|row| &row.name)),
        output::cell(&view.position),
        output::cell(&view.applied),
        output::cell(&view.last_log),
        view.revision,
        view.lease_left_ms,
        view.lease_ms,
    ))?;
    broker::table(&view)?;
    if let Some(tolerance) = &view.tolerance {
        output::line(format_args!("\n{}", output::clean(&tolerance.to_string())))?;
    }
    if view.autopilot.is_some() {
        output::line(output::clean(&view.autopilot_summary()))?;
    }
    if view.lease_left_ms == 0 {
        output::line("\nthe responding broker has lost contact with the cluster: this may be out of date")?;
    }
    if let Some(next) = view.version_next {
        let back = view.brokers.iter().filter(|row| row.holds_raise_back);
        let back: Vec<String> = back.map(|row| output::cell(&row.name)).collect();
        output::line(match back.is_empty() {
            true => format!(
                "\nversion {next} is supported by all brokers: finalise the upgrade with `selvedge cluster finalise`"
            ),
            false => format!("\nversion {next} needs an upgrade of {}", back.join(", ")),
        })?;
    }
    Ok(ExitCode::SUCCESS)
}
