//! A connector without brokers: health checks, reloads and its end.

use std::future::Future as _;
use std::task::{Context, Waker};

use selvedge_link::clock;
use selvedge_link::testing::{Cluster, absent_broker, silent};
use tokio::net::TcpListener;
use tokio::sync::Notify;

use super::*;

const DEADLINE: Duration = Duration::from_secs(30);

fn connector(dir: &Path, config: &str) -> Arc<Role> {
    tls::install_provider();
    let end = Cluster::new().connector(dir, &absent_broker(), clock::unix_ms() + 86_400_000);
    let config: Config = toml::from_str(&format!("state = '/x'\n{config}")).unwrap();
    let (links, _) = Links::start(end.clone(), 0, None, CancellationToken::new());
    Arc::new(Role::new(config.validate().unwrap(), end, links, CancellationToken::new()).unwrap())
}

async fn wait(what: &str, is: impl Fn() -> bool) {
    let waiting = async {
        while !is() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(DEADLINE, waiting).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

#[tokio::test]
async fn a_stopped_application_is_noticed_while_many_others_are_silent() {
    let dir = tempfile::tempdir().unwrap();
    let app = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_silent, silent) = silent();
    let mut config = "check_ms = 100\nallow = ['127.0.0.1']\n[hosts]\n'app' = '127.0.0.1'\n".to_owned();
    let hosts: Vec<String> = (0..500).map(|n| format!("silent-{n}")).collect();
    hosts.iter().for_each(|host| config.push_str(&format!("'{host}' = '127.0.0.1'\n")));
    let role = connector(dir.path(), &config);
    let port = app.local_addr().unwrap().port();
    role.health.want(1, hosts.iter().map(|host| (host.as_str(), silent.port())).chain([("app", port)]));
    let checks = tokio::spawn(health::run(role.clone(), CancellationToken::new()));

    wait("the application is up", || role.health.is_up("app", port) == Some(true)).await;
    drop(app);
    wait("the application is down", || role.health.is_up("app", port) == Some(false)).await;
    let pending = hosts.iter().filter(|host| role.health.is_up(host, silent.port()).is_none()).count();
    assert!(pending > hosts.len() / 2, "this did not have to wait for the others");
    checks.abort();
}

#[tokio::test]
async fn a_reload_cuts_what_is_no_longer_allowed_and_a_wrong_file_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let role = connector(dir.path(), "allow = ['10.0.0.0/8']");
    let sessions = [(1, "10.0.0.1:80"), (2, "10.1.0.1:80")].map(|(id, address)| {
        let entry = role.enter(id).unwrap();
        entry.address.set(address.parse().unwrap()).unwrap();
        entry
    });
    let (file, reload) = (dir.path().join("connector.toml"), Arc::new(Notify::new()));
    let reloading = tokio::spawn({
        let (role, file, reload) = (role.clone(), file.clone(), reload.clone());
        async move { reload::run(&role, &file, &reload).await }
    });
    let load = |text: &str| {
        std::fs::write(&file, text).unwrap();
        reload.notify_one();
    };
    assert_eq!(role.name(), "shop-1", "the name given at enrolment");
    load("state = '/x'\nname = 'new'\nallow = ['10.1.0.0/16']");
    wait("the configuration is reloaded", || role.name() == "new").await;
    assert_eq!(sessions.each_ref().map(|entry| entry.cut.is_cancelled()), [true, false]);

    load("state = '/x'\nname = 'wrong'\nallow = ['nonsense']");
    // The task that reloads runs now.
    tokio::task::yield_now().await;
    assert_eq!(role.name(), "new");
    assert!(!sessions[1].cut.is_cancelled());
    reloading.abort();
}

#[tokio::test]
async fn a_connector_that_stops_waits_for_its_sessions_unless_it_is_told_to_hurry() {
    let dir = tempfile::tempdir().unwrap();
    let role = connector(dir.path(), "drain_ms = 60000");
    let signals = Signals { drain: role.drain.clone(), ..Signals::default() };
    let (first, second) = (role.enter(1).unwrap(), role.enter(2).unwrap());
    let mut finish = std::pin::pin!(role.finish(&signals));
    let mut is_over = || finish.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
    assert!(!is_over());
    signals.drain.cancel();
    assert!(!is_over() && !first.cut.is_cancelled());
    role.leave(1, &first);
    assert!(!is_over());
    signals.stop.cancel();
    assert!(!is_over() && second.cut.is_cancelled(), "a cut session has to close");
    role.leave(2, &second);
    assert!(is_over());
}

#[tokio::test]
async fn a_target_is_checked_on_access_only_after_a_session_has_used_it() {
    let health = Health::default();
    health.want_on_access(1, "db", 3306);
    assert!(health.due().is_empty());
    health.accessed(&Host::parse("other").unwrap(), 3306);
    assert!(health.due().is_empty());
    health.accessed(&Host::parse("db").unwrap(), 3306);
    assert_eq!(health.due().into_iter().collect::<Vec<_>>(), [("db".to_owned(), 3306)]);
}
