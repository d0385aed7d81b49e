//! `show`, `create` and `delete` for nouns that are configuration objects.

use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use reqwest::Method;
use selvedge_api::config::{ApplyAnswer, ApplyRequest, ObjectList};
use selvedge_api::{Open, Verbatim};
use selvedge_domain::spec::{Key, Kind, Object};

use super::apply;
use crate::api::{Client, Wait};
use crate::args::Global;
use crate::lookup::{Show, is_same};
use crate::{objects, output};

/// Options of a change to the configuration.
#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Change {
    /// Reason for the change, shown by `selvedge revision list`
    #[arg(long, value_name = "TEXT", default_value_t, hide_default_value = true)]
    reason: String,
    /// Show what would change without changing it
    #[arg(long)]
    dry_run: bool,
    /// Wait until the change is `committed` by a majority or `enforced` by every broker (exits with 1 on timeout)
    #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
    wait: Wait,
}

impl Change {
    pub async fn apply(self, client: &Client, mut request: ApplyRequest) -> anyhow::Result<ExitCode> {
        // With the field, a return to an earlier value would count as an outdated export.
        request.objects.iter_mut().filter_map(Object::delegated_to_mut).for_each(String::clear);
        let body = ApplyRequest { reason: self.reason, dry_run: self.dry_run, ..request };
        tell(
            client
                .change_with(
                    Method::POST,
                    "/api/v1/apply",
                    &[super::effects::query(), current_names()],
                    &body,
                    self.wait,
                )
                .await?,
            self.dry_run,
        )
    }
}

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Delete {
    /// Name
    pub name: String,
    #[command(flatten)]
    pub change: Change,
}

impl Delete {
    pub async fn run(self, kind: Kind, global: &Global) -> anyhow::Result<ExitCode> {
        let request = ApplyRequest { deletes: vec![Key { kind, name: self.name }], ..ApplyRequest::default() };
        self.change.apply(&crate::command::client(global)?, request).await
    }
}

/// Makes a name in an option mean whoever is called that now.
pub(crate) fn current_names() -> (&'static str, String) {
    ("current_names", true.to_string())
}

pub(crate) async fn list(client: &Client, kind: Kind) -> anyhow::Result<ObjectList> {
    apply::all(client, &[("kind", output::cell(&kind))]).await
}

/// Prints an object as input for `apply`.
pub(crate) async fn show(kind: Kind, Show { name }: Show, global: &Global) -> anyhow::Result<ExitCode> {
    let noun = output::cell(&kind).to_lowercase();
    let query = [("kind", output::cell(&kind)), ("name", name.clone())];
    let found = apply::all(&crate::command::client(global)?, &query).await?.objects.pop();
    let object = found.with_context(|| format!("{noun} `{name}` not found: see `selvedge {noun} list`"))?;
    if output::is_json() {
        output::json(&objects::json(&object)?)?
    } else {
        output::line(objects::yaml(&object)?.trim_end())?
    }
    Ok(ExitCode::SUCCESS)
}

/// Creates an object, and never overwrites one.
pub(crate) async fn create(client: &Client, object: Object, change: Change) -> anyhow::Result<ExitCode> {
    let Key { kind, name } = object.key();
    let existing = list(client, kind).await?;
    let is_new = !existing.objects.iter().any(|other| is_same(&other.key().name, &name));
    ensure!(is_new, "{} `{name}` already exists", output::cell(&kind).to_lowercase());
    let request =
        ApplyRequest { objects: vec![object], expect_revision: Some(existing.revision), ..Default::default() };
    change.apply(client, request).await
}

/// Prints what has changed, for somebody who has not seen `kind: Segment` in a file.
pub fn tell(mut answer: Verbatim<ApplyAnswer>, dry_run: bool) -> anyhow::Result<ExitCode> {
    if !output::is_json() {
        answer.update(|answer| {
            let applications = answer.changed.iter_mut().filter(|it| it.kind.known() == Some(&Kind::Segment));
            applications.for_each(|it| it.kind = Open::Unknown("Application".into()));
        });
    }
    apply::tell(answer, dry_run)
}
