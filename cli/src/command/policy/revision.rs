//! `selvedge revision`: the history of the configuration.

use std::collections::BTreeSet;
use std::process::ExitCode;

use reqwest::Method;
use selvedge_api::Verbatim;
use selvedge_api::config::{ApplyAnswer, ObjectChange, ObjectList, RevisionList, RevisionView};
use selvedge_domain::spec::{Key, Kind, Object};

use super::apply::{all, show, tell};
use super::bulk;
use crate::api::{Client, Wait};
use crate::args::Global;
use crate::command::warn;
use crate::{NO, output};

/// Kinds that a rollback leaves alone: they have secrets, of which no earlier versions are kept, or would bring back
/// trust that was withdrawn.
const KEPT: [Kind; 4] = [Kind::Receiver, Kind::Channel, Kind::Directory, Kind::JoinRule];

#[derive(Debug, clap::Subcommand)]
pub enum Revision {
    /// List configuration changes, with time, author and reason
    #[command(arg = output::json_flag())]
    List {
        /// Number of changes
        #[arg(long, default_value_t = 20)]
        limit: usize,
    },
    /// Show what a revision changed
    Show {
        /// Number of the revision
        revision: u64,
    },
    /// Show what changed between two revisions; exits with 1 if anything did
    Diff {
        /// The earlier revision
        from: u64,
        /// The later revision; by default the current one
        to: Option<u64>,
    },
    /// Restore the configuration of an earlier revision, except receivers, channels, directories and join rules
    #[command(arg = output::json_flag())]
    Rollback {
        /// The earlier revision
        to: u64,
        /// Reason for the rollback
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Show what would change without changing it
        #[arg(long)]
        dry_run: bool,
        /// Roll back even if this deletes a policy test that expects a denial, and allows that access
        #[arg(long)]
        drop_tests: bool,
        /// Also undo disabling, end dates, approvals, shorter lifetimes, additions to denied groups and removals of leads
        #[arg(long)]
        loosen: bool,
        /// Wait until the change is `committed` by a majority or `enforced` by every broker (exits with 1 on timeout)
        #[arg(long, value_enum, default_value_t, hide_possible_values = true)]
        wait: Wait,
    },
}

pub(crate) async fn run(command: Revision, global: &Global) -> anyhow::Result<ExitCode> {
    let client = crate::command::client(global)?;
    match command {
        Revision::List { limit } => {
            let answer: Verbatim<RevisionList> =
                client.read("/api/v1/revisions", &[("limit", limit.to_string())]).await?;
            if output::is_json() {
                output::json(&answer)?;
                return Ok(ExitCode::SUCCESS);
            }
            let row = |row: &RevisionView| {
                let when = output::moment(row.time_ms);
                output::cells![row.revision, when, row.actor_name, summary(&row.changed), row.reason]
            };
            let headers = ["revision", "when", "who", "changed", "reason"];
            output::table(&headers, answer.revisions.iter().map(row))?;
            if answer.more {
                output::line("... and more; use `--limit` to see them")?;
            }
        }
        Revision::Show { revision } => _ = diff(&client, revision.saturating_sub(1), Some(revision)).await?,
        Revision::Diff { from, to } => return diff(&client, from, to).await,
        Revision::Rollback { to, reason, dry_run, drop_tests, loosen, wait } => {
            let restored = |list: ObjectList| {
                let is_restored = |object: &Object| !KEPT.contains(&object.key().kind) && !object.is_published();
                (list.revision, list.objects.into_iter().filter(is_restored).collect::<Vec<_>>())
            };
            let (mut revision, now) = restored(all(&client, &[]).await?);
            let mut then = all(&client, &at(Some(to))).await?;
            let rebound = BTreeSet::from_iter(std::mem::take(&mut then.rebound));
            let (_, then) = restored(then);
            let comparable = Vec::from_iter(now.iter().filter(|object| !rebound.contains(&object.key())).cloned());
            let parts = bulk::parts(&comparable, &then, gone(&now, &then))?;
            let disabled = Vec::from_iter(now.iter().filter(|object| object.disabled().is_some()).map(Object::key));
            let was_disabled =
                BTreeSet::from_iter(then.iter().filter(|object| object.disabled().is_some()).map(Object::key));
            let disabled_since = disabled.iter().filter(|key| !was_disabled.contains(key));
            let disabled_since = Vec::from_iter(disabled_since.map(|key| format!("{:?} `{}`", key.kind, key.name)));
            if !loosen && !disabled_since.is_empty() {
                warn(format_args!(
                    "only `--loosen` enables what was disabled since: {}",
                    output::some_of(&disabled_since)
                ));
            }
            let enables = loosen && !disabled.is_empty();
            if parts.len() > 1 {
                anyhow::ensure!(!dry_run, "{}: `--dry-run` is limited to one transaction", bulk::SEVERAL);
                warn(format_args!("{}: applying them in {} transactions", bulk::SEVERAL, parts.len()));
            }
            let mut exit = ExitCode::SUCCESS;
            for part in parts {
                let mut body = part.request(dry_run);
                body.expect_revision = Some(revision);
                body.loosen = loosen;
                // Without the field, an object would stay disabled.
                for object in body.objects.iter_mut().filter(|object| enables && object.disabled().is_none()) {
                    object.set_disabled(Some(false));
                }
                body.reason = reason.clone().unwrap_or_else(|| format!("rollback to revision {to}"));
                let query =
                    [("restores", to.to_string()), ("drop_tests", drop_tests.to_string()), super::effects::query()];
                let answer: Verbatim<ApplyAnswer> =
                    client.change_with(Method::POST, "/api/v1/apply", &query, &body, wait).await.map_err(with_hint)?;
                revision = answer.revision;
                exit = tell(answer, dry_run)?;
            }
            return Ok(exit);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn with_hint(mut error: crate::api::Error) -> crate::api::Error {
    if let crate::api::Error::Refused { code, detail, .. } = &mut error
        && code.as_str() == "unconfirmed"
    {
        detail.push_str(": to roll back anyway, add `--loosen`");
    }
    error
}

async fn diff(client: &Client, from: u64, to: Option<u64>) -> anyhow::Result<ExitCode> {
    let (from, to) = (all(client, &at(Some(from))).await?, all(client, &at(to)).await?);
    let mut changes = bulk::changes(&from.objects, &to.objects, false);
    changes.extend(gone(&from.objects, &to.objects).into_iter().map(|key| (key, "deleted".to_owned())));
    let changed = changes.iter().map(|(key, change)| ObjectChange::new(key.kind, key.name.clone(), change));
    output::result("changed", Vec::from_iter(changed));
    show(&from.objects, &to.objects, &changes)?;
    Ok(if changes.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

fn at(revision: Option<u64>) -> Vec<(&'static str, String)> {
    revision.map(|revision| ("revision", revision.to_string())).into_iter().collect()
}

/// Objects that are no longer there.
fn gone(before: &[Object], after: &[Object]) -> Vec<Key> {
    let has = |key: &Key| {
        after.iter().map(Object::key).any(|other| other.kind == key.kind && other.name.eq_ignore_ascii_case(&key.name))
    };
    before.iter().map(Object::key).filter(|key| !has(key)).collect()
}

/// The first few objects of a change.
fn summary(changed: &[ObjectChange]) -> String {
    let one = |change: &ObjectChange| {
        if let Some(former) = &change.former_name {
            return format!("{} {former} -> {}", change.kind, change.name);
        }
        let sign = match change.change.as_str() {
            "created" => "+",
            "deleted" => "-",
            "disabled" => "disabled ",
            "enabled" => "enabled ",
            _ => "",
        };
        format!("{sign}{} {}", change.kind, change.name)
    };
    output::some_of(&changed.iter().map(one).collect::<Vec<_>>())
}
