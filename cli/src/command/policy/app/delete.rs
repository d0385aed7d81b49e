//! `selvedge app delete`: the reverse of `app create`.
//!
//! **Invariant:** without `--with-dependents` it deletes no deny policy, and without `--force` it leaves no host to the
//! policies of a wider application.

use std::process::ExitCode;

use anyhow::bail;
use selvedge_domain::dependents::Deletion;
use selvedge_domain::spec::{Key, Kind};

use super::target;
use crate::args::Global;
use crate::command;
use crate::command::policy::{apply, lifecycle, object, policy_rules};

#[derive(Debug, clap::Args)]
pub struct Delete {
    #[arg(help = target::HELP)]
    name: String,
    /// Delete it even if another application, such as a wildcard or a network, then gives access to its hosts
    #[arg(long)]
    force: bool,
    /// Also remove it from other policies, and delete its web applications; preview with `--dry-run`
    #[arg(long)]
    with_dependents: bool,
    #[command(flatten)]
    change: object::Change,
}

pub(crate) async fn run(args: Delete, global: &Global) -> anyhow::Result<ExitCode> {
    let client = command::client(global)?;
    let existing = apply::all(&client, &[]).await?;
    let app = target::find(&existing.objects, &args.name)?;
    let mut deletion = Deletion::plan(&existing.objects, &Key { kind: Kind::Segment, name: app.name.clone() });
    if let Some(wider) = deletion.wider.first().filter(|_| !args.force) {
        bail!(
            "without `{}`, everybody with access to `{wider}` could reach its hosts: add `--force` to delete it anyway",
            app.name
        );
    }
    if !args.with_dependents {
        deletion.deletes.retain(|key| match key.kind {
            Kind::Policy => {
                policy_rules::policies(&existing.objects).any(|it| it.name == key.name && it.allow.is_some())
            }
            kind => kind != Kind::WebApplication,
        });
        deletion = Deletion { deletes: deletion.deletes, ..Deletion::default() };
    }
    let mut request = lifecycle::request(deletion, existing.revision)?;
    request.confirm_deletes = args.force;
    let deleted = args.change.apply(&client, request).await;
    if args.with_dependents { deleted } else { deleted.map_err(lifecycle::with_hint) }
}
