//! `rename`, `disable`, `enable` and `delete --with-dependents`, for groups, applications and application groups.

use std::process::ExitCode;

use anyhow::{bail, ensure};
use selvedge_api::config::ApplyRequest;
use selvedge_domain::dependents::Deletion;
use selvedge_domain::spec::{Edit, Key, Kind};

use super::{apply, object};
use crate::api::{self, Client};
use crate::args::Global;

/// `selvedge rename`
#[derive(Debug, clap::Args)]
pub struct RenameObject {
    /// App (or Segment), App-Group (or SegmentGroup) or Group
    #[arg(value_parser = apply::kind)]
    pub kind: Kind,
    #[command(flatten)]
    pub object: Rename,
}

#[derive(Debug, clap::Args)]
pub struct Rename {
    /// Current name
    name: String,
    /// New name
    new_name: String,
    #[command(flatten)]
    change: object::Change,
}

impl Rename {
    pub async fn run(self, kind: Kind, global: &Global) -> anyhow::Result<ExitCode> {
        let client = crate::command::client(global)?;
        let name = stored_name(&client, kind, self.name).await?;
        send(&client, Edit::rename(kind, &name, &self.new_name), self.change).await
    }
}

#[derive(Debug, clap::Args)]
pub struct Disable {
    /// Name
    name: String,
    #[command(flatten)]
    change: object::Change,
}

impl Disable {
    pub async fn run(self, kind: Kind, disabled: bool, global: &Global) -> anyhow::Result<ExitCode> {
        let client = crate::command::client(global)?;
        let name = stored_name(&client, kind, self.name).await?;
        send(&client, Edit::disable(kind, &name, disabled), self.change).await
    }
}

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Delete {
    #[command(flatten)]
    pub object: object::Delete,
    /// Also remove it from the objects that name it, and delete those that serve only it; preview with `--dry-run`
    #[arg(long)]
    with_dependents: bool,
    /// Also lift what it restricts: a denied group's members, an organisation's device approval and shorter sign-ins, or an
    /// application's hosts inside a wider one
    #[arg(long)]
    loosen: bool,
}

impl Delete {
    pub async fn run(self, kind: Kind, global: &Global) -> anyhow::Result<ExitCode> {
        let has_dependents = matches!(kind, Kind::Group | Kind::Segment | Kind::SegmentGroup);
        if !self.with_dependents {
            let deletes = vec![Key { kind, name: self.object.name }];
            let request = ApplyRequest { deletes, loosen: self.loosen, ..ApplyRequest::default() };
            let deleted = self.object.change.apply(&crate::command::client(global)?, request).await;
            return if has_dependents { deleted.map_err(with_hint) } else { deleted };
        }
        ensure!(has_dependents, "`--with-dependents` is for groups, applications and application groups");
        let client = crate::command::client(global)?;
        let mut existing = apply::all(&client, &[]).await?;
        if kind == Kind::Group {
            existing.objects.extend(object::list(&client, kind).await?.objects);
        }
        let key = Key { kind, name: stored_name(&client, kind, self.object.name).await? };
        let deletion = Deletion::plan(&existing.objects, &key);
        let request = ApplyRequest { loosen: self.loosen, ..request(deletion, existing.revision)? };
        self.object.change.apply(&client, request).await.map_err(with_hint)
    }
}

/// The transaction for a deletion that was planned at a revision.
pub fn request(deletion: Deletion, revision: u64) -> anyhow::Result<ApplyRequest> {
    if let Some(why) = deletion.refusal() {
        bail!(why);
    }
    let Deletion { changed: objects, deletes, .. } = deletion;
    Ok(ApplyRequest { objects, deletes, expect_revision: Some(revision), ..ApplyRequest::default() })
}

/// Says how to delete an object that is in use.
pub fn with_hint(mut error: anyhow::Error) -> anyhow::Error {
    if let Some(api::Error::Refused { code, detail, .. }) = error.downcast_mut::<api::Error>()
        && code.as_str() == "in_use"
    {
        detail.push_str(": change or delete that first, or try `--with-dependents --dry-run`");
    }
    if let Some(api::Error::Refused { code, detail, .. }) = error.downcast_mut::<api::Error>()
        && code.as_str() == "unconfirmed"
    {
        detail.push_str(": to delete it anyway, run `selvedge delete Segment NAME --loosen`");
    }
    error
}

/// Applications can also be given by host, and groups by ID.
async fn stored_name(client: &Client, kind: Kind, name: String) -> anyhow::Result<String> {
    Ok(match kind {
        Kind::Segment => super::app::target::find(&object::list(client, kind).await?.objects, &name)?.name.clone(),
        Kind::Group => crate::lookup::group(client, &name).await?.unique_name.clone(),
        _ => name,
    })
}

async fn send(client: &Client, edit: Edit, change: object::Change) -> anyhow::Result<ExitCode> {
    change.apply(client, ApplyRequest { edits: vec![edit], ..ApplyRequest::default() }).await
}
