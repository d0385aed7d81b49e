//! Health findings about this broker's background jobs.

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_domain::words::span;
use selvedge_proto::jobs::Status;

/// One finding for each job that has failed recently, or whose round takes too long.
pub(super) fn finding(job: Status, broker: &str) -> Option<Finding> {
    let Status { name, failures, overdue, .. } = job;
    let (kind, problem) = match (overdue, failures) {
        (Some(late), _) => (FindingKind::JobOverdue, format!("is {} overdue", span(late.as_secs() * 1_000))),
        (None, 0) => return None,
        (None, 1) => (FindingKind::JobFailing, "has failed, and was restarted".to_owned()),
        (None, _) => (FindingKind::JobFailing, format!("has failed {failures} times in a row")),
    };
    let message = format!("the job `{name}` of broker `{broker}` {problem}");
    Some(Finding::new(kind, Subject::Job { name, broker }, message, "see the broker's log, and the runbook SE0427"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_job_that_hangs_is_overdue_even_if_it_has_failed_before() {
        let job = Status { name: "backups", is_vital: false, is_running: true, failures: 0, overdue: None };
        assert!(finding(job.clone(), "b1").is_none());
        let hanging = Status { failures: 2, overdue: Some(Duration::from_secs(60)), ..job };
        assert_eq!(finding(hanging, "b1").unwrap().key(), ("job_overdue".to_owned(), "backups on b1".to_owned()));
    }
}
