//! The last run of a directory's sync, and the changes that wait for confirmation.

use askama::Template;
use askama::filters::HtmlSafe;
use axum::http::StatusCode;
use selvedge_api::access::DirectoryView;
use selvedge_api::sync::{ConfirmSync, SyncOutcome, SyncRun, SyncStatus};
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;
use selvedge_domain::words::span;
use serde::de::IgnoredAny;

use crate::act::{Act, is_id};
use crate::frame::{When, count};
use crate::visitor::Visitor;

/// Items for the list of a directory.
#[derive(Template)]
#[template(path = "console/directory_sync.html")]
pub(super) struct LastRun {
    directory_id: String,
    status: SyncStatus,
    ended: Option<When>,
    may_manage: bool,
}

impl HtmlSafe for LastRun {}

impl LastRun {
    pub fn of(visitor: &Visitor, directory: &DirectoryView, now_ms: u64) -> Option<Self> {
        let status = directory.sync.clone()?;
        let ended = status.last_run_ms.map(|at_ms| When::new(at_ms, now_ms));
        Some(Self { directory_id: directory.id.clone(), status, ended, may_manage: visitor.may(Permission::Manage) })
    }

    /// Why the directory may be out of date.
    pub fn problem(&self) -> Option<&'static str> {
        match &self.status.last_run {
            _ if self.status.late => Some("is late"),
            None => Some("has not reported a run yet"),
            Some(run) => match run.outcome {
                SyncOutcome::Failed => Some("failed"),
                SyncOutcome::Held if self.confirmation().is_some() => Some("needs confirmation"),
                SyncOutcome::Held => Some("applies the confirmed changes in its next run"),
                SyncOutcome::Applied => (!run.warnings.is_empty()).then_some("has warnings"),
            },
        }
    }

    fn details(&self) -> String {
        let SyncStatus { source, interval_s, host, standby, last_run, .. } = &self.status;
        let mut text = format!("Reads {source} every {}", span(u64::from(*interval_s) * 1_000));
        text.extend(host.iter().map(|host| format!(" on {host}")));
        text.extend(standby.iter().map(|host| format!("; {host} stands by")));
        if let Some(run) = last_run.as_ref().filter(|run| run.outcome != SyncOutcome::Failed) {
            let totals = [(run.users, "user"), (run.groups, "group"), (run.changed, "change")];
            text += &format!(". Last run: {}", totals.map(|(number, what)| count(number as usize, what)).join(", "));
        }
        text
    }

    fn held(&self) -> Option<&SyncRun> {
        self.status.last_run.as_ref().filter(|run| run.outcome == SyncOutcome::Held)
    }

    fn unlisted(&self) -> u64 {
        self.held().map_or(0, |run| run.pending_count.saturating_sub(run.pending.len() as u64))
    }

    fn confirmation(&self) -> Option<Act> {
        self.held().filter(|run| run.plan != self.status.confirmed).map(|run| Act {
            action: "confirm-sync",
            subject: format!("{} {}", self.directory_id, run.plan),
            label: "Confirm changes",
            warning: "The next run applies these changes. Leaving a group also lifts that group's deny rules.",
            back: "/console/directories".to_owned(),
        })
    }

    /// False while changes are freshly held, where forgetting would look like a way to reject them.
    fn seems_retired(&self) -> bool {
        !self.status.running && (self.status.late || self.held().is_none())
    }

    fn forget(&self) -> Act {
        Act {
            action: "forget-sync",
            subject: self.directory_id.clone(),
            label: "Forget this sync",
            warning: "Users, groups and the token remain, but you are no longer warned that leavers keep their access.",
            back: "/console/directories".to_owned(),
        }
    }
}

/// Confirms the plan that the visitor has seen. `subject` is the directory's ID, a space and the plan's digest.
pub(super) async fn confirm(visitor: &Visitor, subject: &str) -> Result<(), Refused> {
    let invalid = || Refused { status: StatusCode::BAD_REQUEST, why: "Go back and try again.".to_owned() };
    let (id, plan) = subject.split_once(' ').filter(|(id, _)| is_id(id)).ok_or_else(invalid)?;
    let path = format!("/api/v1/directories/{id}/sync/confirm");
    visitor.ask.change::<IgnoredAny>("POST", &path, &ConfirmSync { plan: plan.to_owned() }).await.map(drop)
}
