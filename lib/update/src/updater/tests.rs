use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::{StreamExt as _, stream};

use super::*;
use crate::Chunks;
use crate::installation::RESULTS;
use crate::status::Results;
use crate::testing::{Signer, installation, put};

/// Turns a round into the response to a request for the package.
type Respond = fn(usize) -> Chunks;

struct Fixture {
    root: tempfile::TempDir,
    updater: Updater,
    respond: Respond,
    downloads: AtomicUsize,
}

impl Source for &Fixture {
    async fn fetch(&self, name: &str, round: usize) -> io::Result<Chunks> {
        if !name.ends_with(".tar.gz") {
            return Ok(body(fs::read(self.root.path().join(name))?));
        }
        self.downloads.fetch_add(1, Ordering::Relaxed);
        Ok((self.respond)(round))
    }

    fn may_restart(&self) -> bool {
        !self.root.path().join("session").exists()
    }
}

impl Fixture {
    fn new(respond: Respond) -> Self {
        let root = tempfile::tempdir().unwrap();
        let installation = installation(root.path());
        let name = installation.package_name(&offer().version).unwrap();
        Signer::new(1).publish(root.path(), &offer().version, &[(name.as_str(), b"package".as_slice())]);
        let inbox = installation.inbox(Role::Connector);
        let updater = Updater::of(Ok(Service { role: Role::Connector, installation, inbox }));
        updater.offer(Some(offer()));
        Self { root, updater, respond, downloads: AtomicUsize::new(0) }
    }

    async fn during(&self, steps: impl Future<Output = ()>) {
        tokio::select! {
            () = self.updater.run(self) => panic!("the updater stopped"),
            result = timeout(Duration::from_secs(3_600), steps) => result.unwrap(),
        }
    }

    async fn reaches(&self, stage: Stage) -> String {
        let mut status = self.updater.status();
        let status = status.wait_for(|it| it.progress.as_ref().is_some_and(|it| it.stage == stage)).await.unwrap();
        status.progress.clone().unwrap().reason
    }

    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.updater.service.as_ref().unwrap().inbox).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }
}

fn offer() -> Offer {
    Offer { version: "99.0.0".parse().unwrap(), attempt: 1 }
}

fn body(bytes: impl Into<Bytes>) -> Chunks {
    let chunk: io::Result<Bytes> = Ok(bytes.into());
    stream::iter([chunk]).boxed()
}

fn cut() -> Chunks {
    body("pack").chain(stream::iter([Err(io::Error::other("reset"))])).boxed()
}

fn stalled() -> Chunks {
    body("pack").chain(stream::pending()).boxed()
}

#[tokio::test(start_paused = true)]
async fn a_verified_download_is_requested_once_and_its_result_reported() {
    let fixture = Fixture::new(|round| if round == 0 { body("damaged") } else { body("package") });
    let steps = async {
        fixture.reaches(Stage::Installing).await;
        assert!(fixture.files().iter().any(|name| name == REQUEST));
        let results = Results { latest: Progress::stopped(&offer(), &Error::Held, false), earlier: Vec::new() };
        put(&fixture.root.path().join(RESULTS[1]), serde_json::to_vec(&results).unwrap());
        assert_eq!(fixture.reaches(Stage::Failed).await, Error::Held.to_string());
    };
    fixture.during(steps).await;
    // As after a restart, with the offer still standing.
    fixture.during(sleep(10 * IDLE_POLL)).await;
    assert_eq!(fixture.downloads.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn a_session_that_is_open_after_the_download_postpones_the_restart() {
    let fixture = Fixture::new(|_| body("package"));
    fs::write(fixture.root.path().join("session"), "").unwrap();
    fixture.during(async { assert_eq!(fixture.reaches(Stage::Postponed).await, Error::InUse.to_string()) }).await;
    assert!(!fixture.files().iter().any(|name| name == REQUEST));
}

#[tokio::test(start_paused = true)]
async fn an_attempt_that_stops_early_says_why_and_leaves_no_files() {
    let cases: [(Respond, Stage, &str); 7] = [
        (|_| body("packagE"), Stage::Failed, "does not match"),
        (|_| body("pack"), Stage::Failed, "4 of 7 bytes"),
        (|_| body("package and more"), Stage::Failed, "too large"),
        (|round| if round == 1 { body("packagE") } else { cut() }, Stage::Failed, "does not match"),
        (|_| cut(), Stage::Postponed, "reset"),
        (|_| stalled(), Stage::Postponed, "timed out"),
        (|_| body("package"), Stage::Failed, "did not respond"),
    ];
    for (respond, stage, expected) in cases {
        let fixture = Fixture::new(respond);
        let steps = async {
            let reason = fixture.reaches(stage).await;
            assert!(reason.contains(expected), "{reason}");
            sleep(10 * IDLE_POLL).await;
        };
        fixture.during(steps).await;
        assert_eq!(fixture.files(), [RUNNING]);
        assert!(fixture.downloads.load(Ordering::Relaxed) <= ROUNDS);
    }
}

#[tokio::test(start_paused = true)]
async fn a_withdrawn_offer_cancels_the_download_and_can_return() {
    let fixture = Fixture::new(|_| stalled());
    let steps = async {
        fixture.reaches(Stage::Downloading).await;
        fixture.updater.offer(None);
        sleep(WITHDRAWAL_GRACE + BUSY_POLL).await;
        assert_eq!(*fixture.updater.status().borrow(), Status::default());
        assert_eq!(fixture.files(), [RUNNING]);
        fixture.updater.offer(Some(offer()));
        fixture.reaches(Stage::Downloading).await;
    };
    fixture.during(steps).await;
}

#[tokio::test(start_paused = true)]
async fn a_brief_withdrawal_delays_the_request_but_keeps_the_download() {
    let fixture = Fixture::new(|round| if round == 0 { cut() } else { body("package") });
    let steps = async {
        fixture.reaches(Stage::Downloading).await;
        fixture.updater.offer(None);
        sleep(WITHDRAWAL_GRACE / 2).await;
        assert!(fixture.files().iter().all(|name| name != REQUEST));
        fixture.updater.offer(Some(offer()));
        fixture.reaches(Stage::Installing).await;
    };
    fixture.during(steps).await;
    assert_eq!(fixture.downloads.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_may_not_update_downloads_nothing() {
    for (path, text, reason) in [
        ("etc/selvedge/update.toml", "enabled = false", Unsupported::Disabled),
        ("etc/selvedge/update.toml", "enable = false", Unsupported::InvalidSettings),
        ("etc/selvedge/release.pub", "", Unsupported::NoKey),
        ("run/systemd/units/invocation:selvedge-broker.service", "", Unsupported::WithBroker),
    ] {
        let fixture = Fixture::new(|_| body("package"));
        put(&fixture.root.path().join(path), text);
        fixture.during(sleep(IDLE_POLL)).await;
        assert_eq!(*fixture.updater.status().borrow(), Status { unsupported: Some(reason), progress: None });
    }
}

#[tokio::test]
async fn a_download_that_would_fill_the_disk_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = crate::File { name: "large".to_owned(), bytes: u64::MAX, sha256: String::new() };
    let result = file.save(stalled(), &dir.path().join("large")).await;
    assert!(matches!(result, Err(Error::NoSpace { .. })));
}
