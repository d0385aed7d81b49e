//! The portal behind a broker's port.

use selvedge_e2e::{Deployment, binary, free_ports, text, wait};

use super::{APP, Application, START, Visitor};

/// Makes the broker's web port a shared one, and starts an idle portal behind it.
pub fn attach(deployment: &mut Deployment) {
    let [socket, state, certificate, key, config, broker] =
        ["socket", "portal", "portal.crt", "portal.key", "portal.toml", "b1.toml"].map(|name| deployment.path(name));
    let own = rcgen::generate_simple_self_signed(["*.portal.test".to_owned()]).unwrap();
    std::fs::write(&certificate, own.cert.pem()).unwrap();
    std::fs::write(&key, own.signing_key.serialize_pem()).unwrap();
    let shared = format!("listen = '{}'\nportal_socket = {socket:?}\n", deployment.brokers[0].web);
    std::fs::write(&broker, shared + &std::fs::read_to_string(&broker).unwrap()).unwrap();
    deployment.kill_broker(0);
    deployment.start_broker(0);
    let [health] = free_ports();
    let settings = format!(
        "state = {state:?}\nhealth = '{health}'\nbroker.socket = {socket:?}\n\
         [[certificates]]\ncertificate = {certificate:?}\nkey = {key:?}\n"
    );
    std::fs::write(&config, settings).unwrap();
    deployment.spawn("portal", &["portal", "run", "--config", text(&config)]);
    deployment.wait_until_it_says("portal list --json", "built_in");
}

#[test]
#[ignore = "interop"]
fn one_command_publishes_through_the_brokers_port_and_a_deleted_portal_stays_out() {
    let (mut shop, _) = crate::provider::shop(1, "");
    let deployment = &mut shop.deployment;
    attach(deployment);
    deployment.connector("connector", &["app.internal"]);
    assert_eq!(deployment.get("portals")["portals"], serde_json::json!([]));

    let application = Application::start();
    let target = format!("app.internal:{}", application.address.port());
    deployment.ok(&["app", "add", &target, "--allow", "sales", "--web", APP]);
    let port = deployment.brokers[0].web.port();
    let mut ann = Visitor::new("ann");
    let url = format!("https://{APP}:{port}/");
    let connects =
        |visitor: &Visitor| visitor.runtime.block_on(async { visitor.navigation(&url).send().await.is_ok() });
    wait("the portal", || connects(&ann));
    wait("the application", || ann.open(&url).status == 200);

    assert!(!ann.visited.iter().any(|url| url.contains(START)));
    assert_eq!(ann.open(&format!("{url}.selvedge/tokens")).status, 404);
    assert_eq!(Visitor::new("bob").open(&url).status, 404);
    assert_eq!(ann.fetch(ann.form(&format!("{url}.selvedge/sign-out"), String::new())).status, 200);
    wait("the sign-out", || ann.get(&url).status == 401);

    deployment.ok(&["portal", "delete", "b1", "--force"]);
    assert!(!connects(&Visitor::new("ann")));
    deployment.kill("portal");
    std::fs::remove_dir_all(deployment.path("portal")).unwrap();
    let config = deployment.path("portal.toml");
    deployment.spawn("portal", &["portal", "run", "--config", text(&config)]);
    wait("the broker's refusal", || deployment.log_of(0).contains("cannot enrol by itself"));
    assert_eq!(deployment.get("portals")["portals"], serde_json::json!([]));
}

#[test]
#[ignore = "interop"]
fn phone_access_is_turned_on_and_off_in_a_browser() {
    let mut deployment = Deployment::start(binary(), 1);
    attach(&mut deployment);
    deployment.ok(&["user", "create", "ann", "--group", "sales"]);
    deployment.ok(&["app", "create", "wiki.internal:80", "--name", "wiki", "--allow", "sales"]);
    let profile = deployment.path("ann.mobileconfig");
    let export = ["phone", "export", "--user", "ann", "--name", "tablet", "--out", text(&profile)];
    assert!(!deployment.run(&export).status.success() && !profile.exists());
    deployment.browser_script("phones.js", &[]).run(|_: &str| {
        deployment.ok(&export);
        String::new()
    });
    assert!(!deployment.run(&export).status.success(), "a profile is never overwritten");
    assert!(std::fs::read_to_string(&profile).unwrap().contains("<string>[Interface]\nPrivateKey = "));
}

#[test]
#[ignore = "interop"]
fn a_web_application_is_published_with_one_form_in_a_browser() {
    let mut deployment = Deployment::start(binary(), 1);
    attach(&mut deployment);
    // Creates the connector group, as `setup` does.
    deployment.ok(&["app", "add", "git", "git.internal:22,443"]);
    deployment.browser_script("publish.js", &[]).run(|_: &str| String::new());
    wait("the portal", || deployment.get("portals")["portals"][0]["up"] == true);
}

#[test]
fn an_existing_application_is_published_by_its_public_name_alone() {
    let mut deployment = Deployment::start(binary(), 1);
    attach(&mut deployment);
    deployment.ok(&["app", "add", "git", "git.internal:22,443"]);
    for _ in 0..2 {
        deployment.ok(&["app", "set", "git", "--web", "git.example.com"]);
    }
    let published = deployment.get("objects?kind=WebApplication")["objects"].take();
    assert_eq!(published.as_array().unwrap().len(), 1, "{published}");
    assert_eq!(published[0]["WebApplication"]["port"], 443);
    wait("the portal", || deployment.get("portals")["portals"][0]["up"] == true);
}
