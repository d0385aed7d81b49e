//! `selvedge ca rotate --emergency` and `ca broker-key`, which use the broker's local socket.

use std::process::ExitCode;

use anyhow::Context as _;
use selvedge_broker::issuer::RootKey;
use selvedge_broker::node::local::{self, Report, Theft};
use serde_json::json;

use crate::api;
use crate::args::Global;
use crate::command::cluster::config::OfBroker;
use crate::command::cluster::rescue::save_context;
use crate::context::{Context, Contexts, Token};
use crate::output::{self, cells};

const NEXT_STEPS: &str = "\
All tokens, invitations, sign-ins and administrators' roles were revoked. Next:
  1. Replace the recovery key: `selvedge backup init --rotate --recovery-key-out NEW-FILE`. The old one also
     accepts backups that the thief signs: use it only for copies that the thief could never write to.
  2. Undo every change above that you do not recognise.
  3. Invite an owner with `sudo selvedge cluster recover-owner`, and assign roles again.
  4. Revoke any connector or portal on the stolen server. Answer quarantined machines with `selvedge cluster readmit`.
  5. Replace the secrets above and those in the broker's files. Revoke its public web certificate, and the refresh
     tokens at your identity provider.
  6. Hand out the new fingerprint, and remove the old CA from browsers. If your own CA signed the old intermediates,
     revoke them there, and sign the new ones: `selvedge ca csr`.
For details, run `selvedge help SE0160`.";

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Args {
    /// After a theft: distrust the old CA at once, and revoke all tokens and sign-ins; run as root on a broker
    #[arg(long, requires = "since")]
    pub emergency: bool,
    /// Earliest possible time of the theft, such as `3d` or `2026-01-31T08:00:00Z`
    #[arg(long, value_name = "TIME", requires = "emergency", value_parser = crate::duration::parse_past)]
    since: Option<u64>,
    /// Name or node ID of a stolen broker, which is removed (repeatable)
    #[arg(long, value_name = "BROKER", requires = "emergency")]
    stolen: Vec<String>,
    /// Remove no broker, because only a backup leaked
    #[arg(long, requires = "emergency", conflicts_with = "stolen")]
    no_stolen_broker: bool,
    /// Output of `ca broker-key` on a broker that joined or renewed its certificate since the theft (repeatable)
    #[arg(long, value_name = "KEY", requires = "emergency")]
    keep: Vec<String>,
    /// Only list what the emergency rotation would affect
    #[arg(long, requires = "emergency")]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct KeyArgs {
    #[command(flatten)]
    of: OfBroker,
}

pub(crate) async fn run(args: super::rotate::Args, global: &Global) -> anyhow::Result<ExitCode> {
    let Args { since, stolen, no_stolen_broker, keep, dry_run, .. } = args.emergency;
    let since_ms = since.context("`--emergency` requires `--since`")?;
    let theft = Theft { since_ms, stolen: (no_stolen_broker || !stolen.is_empty()).then_some(stolen), keep };
    let config = args.target.of.load(global)?.config;
    let stored = Contexts::load()?;
    // Also finds mistakes before a new root key is written or a broker is removed.
    let report = local::preview_emergency(&config.data_dir, theft.clone()).await?;
    let history = args.target.open_local(global)?.history().await?;
    if dry_run {
        if let Some(path) = &args.root.root_key {
            RootKey::read(path)?.root_in(&history)?;
        }
        if output::is_json() {
            output::json(&json!({ "report": report }))?;
        } else {
            print(&report)?;
            output::line("dry run: nothing changed")?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let successor = serde_json::from_value(args.root.successor(&history, Some(since_ms))?.successor)?;
    let rotated = local::rotate_in_emergency(&config.data_dir, theft, successor).await?;

    let pin = rotated.pin;
    if output::is_json() {
        output::json(&json!({ "fingerprint": pin.to_string(), "report": rotated.report }))?;
    } else {
        print(&rotated.report)?;
        output::line(format_args!("replaced the certificate authority (CA); its fingerprint is now {pin}"))?;
        if args.root.without_root_key {
            output::line(
                "Machines stay disconnected until you run `selvedge ca trust` with this fingerprint on each.",
            )?;
        }
        output::line(format_args!("\n{NEXT_STEPS}"))?;
    }
    // The thief may have left an invalid address in the log.
    let endpoints = rotated.endpoints.iter().filter_map(|url| api::endpoint(url).ok()).collect();
    let context = Context { endpoints, pin, token: Token::new(&rotated.token) };
    let name = save_context(stored, &config.host, context)
        .context("the CA was replaced, but the new token was not saved: run `sudo selvedge cluster recover-owner`")?;
    eprintln!("saved a new owner's token in the context `{name}`");
    Ok(ExitCode::SUCCESS)
}

pub fn broker_key(args: KeyArgs, global: &Global) -> anyhow::Result<ExitCode> {
    let key = local::stored_broker_key(&args.of.load(global)?.config)?.to_string();
    if output::is_json() {
        output::json(&json!({ "key": key }))?;
    } else {
        output::line(key)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn print(report: &Report) -> anyhow::Result<()> {
    output::line(format_args!("Changes since the theft, which stay in force: {}", report.changes_total))?;
    if let Some(first) = report.first_event.filter(|_| !report.changes.is_empty()) {
        let rows = report
            .changes
            .iter()
            .map(|it| cells![output::moment(it.time_ms), it.position, it.change, it.kind, it.name]);
        output::table(&["TIME", "POSITION", "CHANGE", "KIND", "NAME"], rows)?;
        output::line(format_args!("`selvedge events --from {first}` shows all of them in full."))?;
    }
    if !report.journal_complete {
        output::line("Earlier changes are missing: the event journal does not reach back to `--since`.")?;
    }
    for (title, items) in [
        ("Removed brokers", &report.removed_brokers),
        ("Brokers that get the new keys", &report.kept_brokers),
        ("Quarantined, unless they prove a key from before the theft", &report.quarantined),
        ("Users who need `selvedge user reset`", &report.reset_accounts),
        ("Join rules to apply again", &report.deleted_join_rules),
        ("Directories that need a new SCIM token", &report.directories),
        ("Secrets to replace where they were issued", &report.exposed_secrets),
    ] {
        if !items.is_empty() {
            output::line(format_args!("\n{title}:"))?;
            items.iter().try_for_each(|item| output::line(format_args!("  {}", output::cell(item))))?;
        }
    }
    output::line("")
}
