//! One run: read the cluster, list the source, plan and apply.

#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::time::Duration;

use selvedge_api::sync::{LINES_MAX, SyncOutcome, SyncRun, SyncState};
use selvedge_proto::cause::describe;
use selvedge_types::{printable, sha256};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::apply::{Leavers, Progress, apply, disable_listed};
use crate::config::{Config, Source};
use crate::deleted::Expected;
use crate::listing::Listing;
use crate::plan::guard::{self, Held};
use crate::plan::{Plan, Withheld};
use crate::scim::Client;
use crate::stored::{self, Stored};
use crate::{Error, effects, google, ldap};

/// Sources limit each request; this ends a listing that never runs out of pages.
pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Longest message or warning in a report.
const LINE_CHARS_MAX: usize = 1_000;

pub(crate) async fn run(client: &Client, config: &Config, state: &SyncState, number: u64) -> SyncRun {
    let started = Instant::now();
    let mut run = SyncRun { number, outcome: SyncOutcome::Applied, ..SyncRun::default() };
    let mut progress = Progress::default();
    let mut result = synchronise(client, config, state, &mut run, &mut progress).await;
    // A held run stays held, so that it can be confirmed.
    if let Some(first) = progress.rejected.first().filter(|_| run.outcome == SyncOutcome::Applied) {
        result = result.and(Err(Error::Rejected { count: progress.rejected.len(), first: first.clone() }));
    }
    if let Err(error) = result {
        run.outcome = SyncOutcome::Failed;
        run.message = describe(&error);
    }
    run.message = line(&run.message);
    run.warnings = progress
        .rejected
        .iter()
        .chain(&progress.skipped)
        .chain(&run.warnings)
        .take(LINES_MAX)
        .map(|text| line(text))
        .collect();
    run.changed = progress.changed;
    run.duration_ms = started.elapsed().as_millis() as u64;
    run
}

async fn synchronise(
    client: &Client,
    config: &Config,
    state: &SyncState,
    run: &mut SyncRun,
    progress: &mut Progress,
) -> Result<(), Error> {
    // The cluster is read first, so that a user whom a newer run creates cannot seem absent.
    let mut stored = Stored { users: stored::read_users(client).await?, ..Stored::default() };
    let stored_groups = stored.read_groups(client).await;
    let scope = config.source.scope();
    let expected = Expected::new(&stored.users, &scope, &state.scope);
    let leavers = Leavers::default();
    let (sender, mut receiver) = mpsc::channel(1);
    let mut listing = Listing { expected, on_users: Some(sender), ..Listing::default() };
    let list = async {
        let completion = config.source.list(&mut listing).await;
        listing.on_users = None;
        completion
    };
    let disable_early = async {
        let mut next = receiver.recv().await;
        while let Some(disabled) = next {
            // Whatever fails here is repeated and reported when the listing ends.
            let mut early = Progress::default();
            let _ = disable_listed(client, &mut stored.users, &disabled, &mut early).await;
            progress.changed += early.changed;
            next = tokio::select! {
                next = receiver.recv() => next,
                never = keep_disabling(client, config, state, &leavers) => match never {},
            };
        }
    };
    let (completion, ()) = tokio::join!(list, disable_early);
    run.warnings.append(&mut listing.warnings);
    listing.disabled.extend(leavers.lock().iter().cloned());
    disable_listed(client, &mut stored.users, &listing.leaver_ids(), progress).await?;
    // Only now may the run end for any other reason.
    stored_groups?;
    completion?;

    let mut plan = Plan::new(&stored, &listing, &Withheld::default());
    run.users = plan.listed_users();
    run.groups = plan.listed_groups();
    run.warnings.append(&mut plan.warnings);
    let effects = effects::ask(client, &plan).await;
    if let Some(hold) = Held::of(&plan, &listing, &scope, &state.scope, &effects) {
        run.plan = guard::digest(&plan, &scope, Some(&hold));
        if run.plan != state.confirmed {
            run.outcome = SyncOutcome::Held;
            run.message = hold.message();
            run.warnings.splice(..0, hold.warnings());
            run.pending = hold.pending(&plan).take(LINES_MAX).collect();
            run.pending_count = hold.pending(&plan).count() as u64;
            let Some(withheld) = hold.proceeds_without() else {
                run.message.push_str(" (all changes wait, except for disabled and deleted accounts)");
                return Ok(());
            };
            plan = Plan::new(&stored, &listing, withheld);
        }
    } else if run.users == 0 {
        return Err(Error::NoUsers);
    }
    tokio::select! {
        result = apply(client, plan, &leavers, progress) => result?,
        never = keep_disabling(client, config, state, &leavers) => match never {},
    }
    match unreadable(&listing) {
        // A held run stays held, so that it can be confirmed. Only an applied run records a new scope.
        Some(error) if run.outcome == SyncOutcome::Held || scope != state.scope => {
            run.warnings.insert(0, error.to_string())
        }
        Some(error) => return Err(error),
        None => {}
    }
    Ok(())
}

pub(crate) fn unreadable(listing: &Listing) -> Option<Error> {
    listing.groups.iter().find_map(|it| Some(Error::Unreadable { why: it.unreadable.clone()?, group: it.name.clone() }))
}

/// Disables leavers every interval, so that they need not wait for slow groups or a large import.
async fn keep_disabling(client: &Client, config: &Config, state: &SyncState, leavers: &Leavers) -> Infallible {
    loop {
        sleep(Duration::from_secs(config.interval_s.into())).await;
        if let Err(error) = disable_leavers(client, config, state, leavers).await {
            tracing::warn!(error = describe(&error), "cannot check for leavers during a long run");
        }
    }
}

async fn disable_leavers(client: &Client, config: &Config, state: &SyncState, leavers: &Leavers) -> Result<(), Error> {
    let mut users = stored::read_users(client).await?;
    let (sender, mut receiver) = mpsc::channel(1);
    let expected = Expected::new(&users, &config.source.scope(), &state.scope);
    let mut listing = Listing { expected, on_users: Some(sender), ..Listing::default() };
    let completion = tokio::select! {
        completion = config.source.list(&mut listing) => completion,
        _ = receiver.recv() => Ok(()),
    };
    let disabled = listing.leaver_ids();
    leavers.lock().extend(disabled.iter().cloned());
    // The next run repeats and reports any rejected change.
    disable_listed(client, &mut users, &disabled, &mut Progress::default()).await?;
    completion
}

fn line(text: &str) -> String {
    printable::line(text).chars().take(LINE_CHARS_MAX).collect()
}

impl Source {
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Ldap(_) => "ldap",
            Self::Google(_) => "google",
        }
    }

    /// A digest of the settings that select and identify users and groups.
    pub(crate) fn scope(&self) -> String {
        let settings = match self {
            Self::Ldap(settings) => settings.scope(),
            Self::Google(settings) => settings.scope(),
        };
        hex::encode(&sha256(&[self.kind().as_bytes(), settings.as_bytes()])[..16])
    }

    /// Fills a listing, which is incomplete after an error.
    pub(crate) async fn list(&self, listing: &mut Listing) -> Result<(), Error> {
        let list = async {
            match self {
                Self::Ldap(settings) => ldap::list(settings, listing).await.map_err(|it| Error::Ldap(Box::new(it))),
                Self::Google(settings) => {
                    google::list(settings, listing).await.map_err(|it| Error::Google(Box::new(it)))
                }
            }
        };
        timeout(LIST_TIMEOUT, Box::pin(list)).await.map_err(|_| Error::TimedOut)?
    }
}
