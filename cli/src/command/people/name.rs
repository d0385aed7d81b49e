//! `selvedge name`: names that have changed hands.

use std::io::IsTerminal as _;
use std::process::ExitCode;

use anyhow::ensure;
use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::names::{HolderList, HolderView, NameKind, SettleRequest, Settled, Settlement, objects_in_words};

use crate::api::{self, Client, Wait};
use crate::args::Global;
use crate::command::policy::effects;
use crate::command::warn;
use crate::{NO, output};

const SETTLE: &str = "/api/v1/names/settle";
/// Pairs that are printed; `--json` has more.
const PAIRS_SHOWN: usize = 10;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List those who took the name or externalId of an earlier holder, and are not settled
    #[command(arg = output::json_flag())]
    List,
    /// Show everybody who has or had a name, and the objects that name them
    #[command(arg = output::json_flag())]
    Show {
        /// The name of a user, group or workload
        name: String,
    },
    /// Say that a name's holders are the same or different, after seeing who gains and loses
    ///
    /// Without `--same` or `--different`, this only shows what each would do.
    Settle(Settle),
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Settle {
    /// The later holder. If nobody has the name now, `--different` erases it
    #[arg(required_unless_present = "by_external_id")]
    name: Option<String>,
    #[command(flatten)]
    answer: Answer,
    /// The name is a denied group's: stop denying its former members
    #[arg(long, conflicts_with_all = ["same", "different", "earlier", "by_external_id"])]
    release: bool,
    /// With `--release`: only this user
    #[arg(long, value_name = "NAME", requires = "release")]
    user: Option<String>,
    /// The earlier holder, such as `ann#1-5` (default: the latest for `--same`, all for `--different`)
    #[arg(long, value_name = "NAME")]
    earlier: Option<String>,
    /// With `--same`: everybody who has the externalId of a deleted user or group
    #[arg(long, requires = "same", conflicts_with_all = ["name", "earlier", "different"])]
    by_external_id: bool,
    /// With `--by-external-id`: only this directory
    #[arg(long, value_name = "NAME", conflicts_with = "name")]
    directory: Option<String>,
    /// `user`, `group` or `workload`, if the name fits several
    #[arg(long)]
    kind: Option<NameKind>,
    /// Show what would change without changing it
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation in a terminal
    #[arg(long)]
    yes: bool,
    /// Wait until the change is `committed` by a majority or `enforced` by every broker (exits with 1 on timeout)
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    wait: Wait,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Answer {
    /// The name's earlier holder is the same: take their place, with their access and restrictions
    #[arg(long, conflicts_with = "different")]
    same: bool,
    /// The name's earlier holder is somebody else: inherit nothing
    #[arg(long)]
    different: bool,
}

impl Answer {
    pub fn settlement(self) -> Option<Settlement> {
        self.same.then_some(Settlement::Same).or(self.different.then_some(Settlement::Different))
    }
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    match command {
        Command::List => list(&client).await?,
        Command::Show { name } => show(&client, &name).await?,
        Command::Settle(args) => return settle(&client.for_bulk_changes(), args).await,
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(client: &Client) -> anyhow::Result<()> {
    let answer: Verbatim<HolderList> = client.read("/api/v1/names", &[]).await?;
    if output::is_json() {
        return output::json(&answer);
    }
    let row = |holder: &HolderView| {
        let earlier = Vec::from_iter(holder.inherits_from.iter().map(|earlier| &earlier.name));
        let objects = Vec::from_iter(holder.inherits_from.iter().flat_map(|earlier| earlier.named_by.clone()));
        output::cells![holder.kind, holder.name, earlier, objects_in_words(&objects)]
    };
    output::table(&["kind", "name", "inherits from", "earlier holder in"], answer.holders.iter().map(row))?;
    if answer.total > answer.holders.len() {
        warn(format_args!("these are the first {} of {}", answer.holders.len(), answer.total));
    }
    if answer.provisioned_again > 0 {
        let count = answer.provisioned_again;
        warn(format_args!(
            "provisioned again with the same externalId: {count}; see `selvedge name settle --same --by-external-id --dry-run`"
        ));
    }
    Ok(())
}

async fn show(client: &Client, name: &str) -> anyhow::Result<()> {
    let answer: Verbatim<HolderList> = client.read("/api/v1/names", &[("name", name.to_owned())]).await?;
    ensure!(answer.total > 0, "the name `{}` is not known: see `selvedge name list`", output::clean(name));
    if output::is_json() {
        return output::json(&answer);
    }
    let row = |holder: &HolderView| {
        let status = if holder.deleted { "deleted" } else { "exists" };
        output::cells![
            holder.id,
            holder.kind,
            holder.name,
            status,
            holder.former_names,
            objects_in_words(&holder.named_by)
        ]
    };
    output::table(&["id", "kind", "in files", "status", "former names", "named by"], answer.holders.iter().map(row))?;
    for holder in &answer.holders {
        for earlier in &holder.inherits_from {
            output::line(output::cell(&format!("`{}` {}", holder.name, earlier.how)))?;
        }
    }
    Ok(())
}

async fn settle(client: &Client, args: Settle) -> anyhow::Result<ExitCode> {
    let Settle { name, answer, release, user, earlier, directory, kind, dry_run, yes, wait, .. } = args;
    let request = |settlement| SettleRequest {
        earlier: earlier.clone().or(user.clone()),
        directory: directory.clone(),
        kind,
        ..SettleRequest::preview(name.clone(), settlement)
    };
    let Some(settlement) = answer.settlement().or(release.then_some(Settlement::Released)) else {
        return compare(client, [Settlement::Same, Settlement::Different].map(request)).await;
    };
    let preview: Verbatim<Settled> = client.ask(SETTLE, &request(settlement)).await?;
    let is_final = dry_run || preview.total == 0;
    if !output::is_json() {
        print(&preview, settlement)?;
    } else if is_final {
        output::json(&preview)?;
    }
    if is_final {
        return Ok(ExitCode::SUCCESS);
    }
    if !yes && !output::is_json() && std::io::stdin().is_terminal() && !is_confirmed()? {
        warn("nothing was changed");
        return Ok(ExitCode::from(NO));
    }
    let body = SettleRequest { dry_run: false, expect_digest: Some(preview.digest.clone()), ..request(settlement) };
    let done: Verbatim<Settled> = client.change(Method::POST, SETTLE, &body, wait).await?;
    match done.changed.clone() {
        Some(changed) => crate::command::changed(&done.map(|_| changed), "settled"),
        None => Ok(ExitCode::SUCCESS),
    }
}

/// Shows what each answer would do. Fails only if both would be refused.
async fn compare(client: &Client, requests: [SettleRequest; 2]) -> anyhow::Result<ExitCode> {
    ensure!(!output::is_json(), "with `--json`, add `--same` or `--different`, and `--dry-run` for a preview");
    let [same, different] = &requests;
    let previews: [Result<Settled, api::Error>; 2] =
        match (client.ask(SETTLE, same).await, client.ask(SETTLE, different).await) {
            (Err(_), Err(error)) => return Err(error.into()),
            previews => previews.into(),
        };
    for ((flag, request), preview) in ["--same", "--different"].into_iter().zip(requests).zip(previews) {
        output::line(format_args!("With {flag}:"))?;
        match preview {
            Ok(preview) => print(&preview, request.settlement)?,
            Err(error) => output::line(output::cell(&format!("not possible: {error}")))?,
        }
        output::line("")?;
    }
    output::line("Nothing was changed: repeat this with --same or --different.")?;
    Ok(ExitCode::SUCCESS)
}

fn print(preview: &Settled, settlement: Settlement) -> anyhow::Result<()> {
    if preview.total == 0 {
        return output::line("nothing to settle");
    }
    for pair in preview.pairs.iter().take(PAIRS_SHOWN) {
        output::line(output::cell(&pair.describe(settlement)))?;
    }
    if preview.total > PAIRS_SHOWN {
        output::line(format_args!("and {} more", preview.total - PAIRS_SHOWN))?;
    }
    preview.notes.iter().take(PAIRS_SHOWN).try_for_each(|note| output::line(output::cell(note)))?;
    effects::preview(&preview.access)
}

fn is_confirmed() -> std::io::Result<bool> {
    warn("Settle this? [y/N]");
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(["y", "yes"].contains(&line.trim().to_lowercase().as_str()))
}
