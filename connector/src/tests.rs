//! A connector without brokers: health checks, reloads and its end.

use std::future::Future as _;
use std::path::Path;
use std::task::{Context, Waker};

use selvedge_link::clock;
use selvedge_link::service::Role as _;
use selvedge_link::testing::{Cluster, absent_broker, silent};
use tokio::net::TcpListener;

use super::*;

const DEADLINE: Duration = Duration::from_secs(30);

fn connector(dir: &Path, config: &str) -> Arc<Role> {
    connector_of(&Cluster::new(), dir, config)
}

pub(super) fn connector_of(cluster: &Cluster, dir: &Path, config: &str) -> Arc<Role> {
    tls::install_provider();
    let end = cluster.connector(dir, &absent_broker(), clock::unix_ms() + 86_400_000);
    let config: Config = service::config::from_toml(&format!("state = '/x'\n{config}")).unwrap();
    let (links, _) = Links::start(end.clone(), 0, None, CancellationToken::new());
    Arc::new(
        Role::new(
            config.validate().unwrap(),
            end,
            links,
            BlockLists::open("".as_ref(), &[]).unwrap(),
            &Signals::default(),
        )
        .unwrap(),
    )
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
        let entry = role.enter(id, None).unwrap();
        entry.address.set(address.parse().unwrap()).unwrap();
        entry
    });
    let file = dir.path().join("connector.toml");
    let load = |text: &str| {
        std::fs::write(&file, text).unwrap();
        role.reload(&file)
    };
    assert_eq!(role.name(), "shop-1", "the name given at enrolment");
    let needs_restart = load("state = '/elsewhere'\nname = 'new'\nallow = ['10.1.0.0/16']").unwrap();
    assert_eq!((role.name().as_str(), needs_restart), ("new", vec!["state"]));
    assert_ne!(role.config.load().state.to_str(), Some("/elsewhere"));
    assert_eq!(sessions.each_ref().map(|entry| entry.cut.is_cancelled()), [true, false]);
    assert_eq!(sessions[0].cut_code(), SessionCode::NotAllowed);

    assert!(load("state = '/x'\nname = 'wrong'\nallow = ['nonsense']").unwrap_err().contains("nonsense"));
    assert_eq!(role.name(), "new");
    assert!(!sessions[1].cut.is_cancelled());
}

#[tokio::test]
async fn a_connector_that_stops_waits_until_its_cut_sessions_have_closed() {
    let dir = tempfile::tempdir().unwrap();
    let role = connector(dir.path(), "");
    let session = role.enter(1, None).unwrap();
    assert_eq!(role.open(), 1);
    let mut cutting = std::pin::pin!(role.wind_down(false));
    let mut is_over = || cutting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
    assert!(!is_over() && session.cut.is_cancelled());
    assert_eq!(session.cut_code(), SessionCode::ConnectorDraining);
    role.leave(1, &session);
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

#[tokio::test]
async fn an_emergency_rotation_cuts_every_session() {
    let dir = tempfile::tempdir().unwrap();
    let role = connector(dir.path(), "");
    let session = role.enter(1, None).unwrap();
    let (_events, inbox) = mpsc::channel(1);
    tokio::spawn(role.clone().serve(inbox));
    tokio::task::yield_now().await;
    assert!(!session.cut.is_cancelled());
    role.end.compromised_below.send_replace(1);
    wait("the session is cut", || session.cut.is_cancelled()).await;
}
