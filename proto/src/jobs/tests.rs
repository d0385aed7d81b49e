use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn runner() -> (Jobs, Arc<Mutex<Vec<Failure>>>) {
    let failures = Arc::new(Mutex::new(Vec::new()));
    let noted = failures.clone();
    (Jobs::new(&CancellationToken::new(), &TaskTracker::new(), move |failure| noted.lock().push(failure)), failures)
}

#[tokio::test(start_paused = true)]
async fn a_failing_job_is_restarted_ever_more_slowly_and_reported_until_it_has_recovered() {
    let (jobs, failures) = runner();
    let starts = Arc::new(Mutex::new(Vec::new()));
    let began = Instant::now();
    jobs.start(Job::restarting("flaky", starts.clone(), move |starts| async move {
        starts.lock().push(began.elapsed().as_secs());
        let count = starts.lock().len();
        match count {
            1..=4 => panic!("broken"),
            5..=8 => Err("unreachable"),
            _ => pending().await,
        }
    }));
    sleep(200 * SECOND).await;
    assert_eq!(*starts.lock(), [0, 1, 3, 7, 15, 31, 63, 123, 183]);
    assert_eq!((jobs.statuses()[0].failures, jobs.statuses()[0].is_running), (8, true));
    sleep(FAILING_FOR).await;
    assert_eq!(jobs.statuses()[0].failures, 0);
    assert!(failures.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_vital_job_stops_the_process_by_a_panic_or_an_error_but_not_by_finishing() {
    let (jobs, failures) = runner();
    jobs.start(Job::vital("finishes", async {})).await.unwrap();
    jobs.start(Job::vital("fails", async { Err("no socket") })).await.unwrap();
    jobs.start(Job::vital("panics", async { assert_eq!(SECOND.as_secs(), 0, "broken") })).await.unwrap();
    let failures = failures.lock();
    assert_eq!(failures.len(), 2);
    assert_eq!(failures[0].to_string(), "the job `fails` has failed: no socket (SE0427)");
    assert!(failures[1].job == "panics" && failures[1].cause.contains("broken"), "{failures:?}");
    assert!(jobs.statuses().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_job_finishes_its_round_when_its_condition_ends_and_starts_afresh_when_it_returns() {
    let (jobs, _) = runner();
    let leads = Arc::new(AtomicBool::new(false));
    let log = Arc::new(Mutex::new(Vec::new()));
    let job = Job::restarting("leading", log.clone(), async |log| {
        log.lock().push("start");
        loop {
            pause(SECOND).await;
            sleep(10 * SECOND).await;
            log.lock().push("round");
            if log.lock().len() > 9 {
                return;
            }
        }
    });
    let condition = leads.clone();
    jobs.start(job.when(move || condition.load(Ordering::Relaxed)));
    for (is_leader, seconds) in [(false, 60), (true, 5), (false, 3_600)] {
        leads.store(is_leader, Ordering::Relaxed);
        sleep(seconds * SECOND).await;
    }
    assert_eq!(*log.lock(), ["start", "round"]);
    assert_eq!((jobs.statuses()[0].is_running, jobs.statuses()[0].overdue), (false, None));
    leads.store(true, Ordering::Relaxed);
    sleep(SECOND).await;
    assert_eq!(*log.lock(), ["start", "round", "start"]);
}

#[tokio::test(start_paused = true)]
async fn a_round_that_hangs_is_overdue_until_the_job_pauses_again() {
    let (jobs, _) = runner();
    let hangs = Job::restarting("hangs", (), async |()| {
        pause(60 * SECOND).await;
        sleep(30 * SECOND).await;
        pause(60 * SECOND).await;
    });
    jobs.start(hangs.overdue_after(10 * SECOND));
    for (seconds, overdue) in [(69, None), (6, Some(5 * SECOND)), (20, None)] {
        sleep(seconds * SECOND).await;
        assert_eq!(jobs.statuses()[0].overdue, overdue);
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_cancels_jobs_and_their_children_but_waits_for_those_that_end_themselves() {
    let (jobs, _) = runner();
    let finished = Arc::new(AtomicU32::new(0));
    let work = async |finished: Arc<AtomicU32>| {
        start(Job::vital("child", pending::<()>()));
        sleep(60 * SECOND).await;
        finished.fetch_add(1, Ordering::Relaxed);
    };
    jobs.start(Job::restarting("cancelled", finished.clone(), work));
    jobs.start(Job::restarting("flushes", finished.clone(), work).ending_itself());
    sleep(SECOND).await;
    assert_eq!(jobs.statuses().len(), 4);
    jobs.shut_down().await;
    assert_eq!((finished.load(Ordering::Relaxed), jobs.statuses().len()), (1, 0));
}
