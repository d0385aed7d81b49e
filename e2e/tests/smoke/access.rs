//! What users can reach, and what they see if access is denied.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use rustix::process::Signal;
use selvedge_e2e::shop::{Shop, exchange, is_cut, session, without_denial};
use selvedge_e2e::{text, use_own_loopback, wait};
use serde_json::json;

#[test]
fn allowed_users_reach_the_application_and_denied_users_find_no_such_name() {
    use_own_loopback();
    let mut shop = Shop::open(1);
    let (ann, bob) =
        (shop.deployment.client("ann", "ann@test.example"), shop.deployment.client("bob", "bob@test.example"));
    let port = shop.app.port();
    wait("the connector", || shop.nc(&ann, "shop.internal", port).0 == "HELLO\n");
    let refused = |state: &std::path::Path, host: &str, port: u16| {
        let (out, error, code) = shop.nc(state, host, port);
        (out, without_denial(&error), code)
    };
    let denied = refused(&bob, "shop.internal", port);
    let unknown = refused(&bob, "nowhere.internal", port);
    let wrong_port = refused(&ann, "shop.internal", 1);
    assert_eq!((denied.0.as_str(), denied.2), ("", Some(1)), "{}", denied.1);
    assert_eq!(denied.1.replace("shop.", "nowhere."), unknown.1);
    assert_eq!(denied.2, unknown.2);
    assert_eq!(denied.1, wrong_port.1);
    let explain = |user: &str| {
        let port = port.to_string();
        shop.deployment.run(&["explain", "--user", user, "--host", "shop.internal", "--port", &port])
    };
    let (yes, no) = (explain("ann@test.example"), explain("bob@test.example"));
    assert_eq!((yes.status.code(), no.status.code()), (Some(0), Some(1)));
    assert!(String::from_utf8_lossy(&yes.stdout).contains("sales-shop"));
    assert_eq!(explain("nobody@test.example").status.code(), Some(2));

    let port = port.to_string();
    let path = ["path", "--user", "ann@test.example", "--host", "shop.internal", "--port", &port];
    let path = shop.deployment.ok(&path);
    assert!(path.contains("connected to b1\n"), "{path}");
    wait("a healthy cluster", || shop.deployment.run(&["health"]).status.success());
    shop.deployment.kill("connector");
    let path = ["path", "--user", "ann@test.example", "--host", "shop.internal", "--port", &port];
    wait("the connector to be missed", || shop.deployment.run(&path).status.code() == Some(1));
    let mut said = String::new();
    wait("the connector to be reported", || {
        let health = shop.deployment.run(&["health"]);
        said = String::from_utf8(health.stdout).expect("valid UTF-8");
        health.status.code() == Some(1)
    });
    let expected = "no connector of group `here` is online (`connector`); it serves `shop` (since 2";
    let findings = said.lines().filter(|line| !line.starts_with("note: "));
    assert!(said.starts_with(expected) && findings.count() == 1, "{said}");

    let in_use = shop.deployment.run(&["delete", "segment", "shop"]);
    assert_eq!(in_use.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&in_use.stderr).contains("policy `sales-shop` refers to Segment `shop`"));
    assert!(shop.deployment.ok(&["delete", "policy", "sales-shop"]).starts_with("Policy `sales-shop` deleted\n"));
    assert_eq!(shop.deployment.run(&["delete", "policy", "sales-shop"]).status.code(), Some(2));
}

#[test]
fn a_session_ends_when_its_user_is_disabled_or_leaves_the_group_or_a_policy_forbids_it() {
    use_own_loopback();
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let (user, group) = (format!("/scim/v2/Users/{}", shop.ann), format!("/scim/v2/Groups/{}", shop.group));

    let mut live = session(address);
    wait("the listener's first session to end", || shop.deployment.sessions().len() == 1);
    let listed = shop.deployment.ok(&["session", "list"]);
    for name in ["ann@test.example", " ann ", " shop ", " connector "] {
        assert!(listed.contains(name), "{name}: {listed}");
    }
    let id = listed.lines().last().and_then(|line| line.split(' ').next()).expect("a session");
    assert!(shop.deployment.ok(&["session", "close", id]).contains("of ann@test.example to shop.internal"));
    assert!(is_cut(&mut live), "closed by an administrator");
    wait("the session to end", || shop.deployment.run(&["session", "close", id]).status.code() == Some(2));
    shop.deployment.record("session.close", |record| record["why"] == "closed_by_admin");
    let audit = shop.deployment.ok(&["audit", "show"]);
    let cut = audit.lines().find(|line| line.contains("terminated session")).expect("a record");
    assert!(cut.contains(id) && cut.contains(" owner "), "{cut}");
    let left = audit.lines().find(|line| line.contains("(closed_by_admin)")).expect("the end of the session");
    assert!(left.contains(" ann@test.example (ann) disconnected from shop.internal:"), "{left}");

    let mut live = session(address);
    shop.patch(0, &user, json!([{"op": "replace", "path": "active", "value": false}]));
    assert!(is_cut(&mut live), "disabled");
    shop.patch(0, &user, json!([{"op": "replace", "path": "active", "value": true}]));
    // The login belongs to an older generation, so the user has to log in again.
    assert!(exchange(address).is_err());
    let ann = shop.deployment.client("ann-again", "ann@test.example");
    shop.deployment.kill("listener");
    let address = shop.listener(&ann);

    let mut live = session(address);
    let member = format!("members[value eq \"{}\"]", shop.ann);
    shop.patch(0, &group, json!([{"op": "remove", "path": member}]));
    assert!(is_cut(&mut live), "left the group");
    shop.patch(0, &group, json!([{"op": "add", "path": "members", "value": [{"value": shop.ann}]}]));
    wait("access again", || exchange(address).is_ok());

    let mut live = session(address);
    let forbid = "kind: Policy\nname: closed\ncedar: |\n  forbid(principal, action == Action::\"connect\", resource in Segment::\"shop\");\n";
    assert!(shop.deployment.apply(forbid).status.success());
    assert!(is_cut(&mut live), "forbidden");
}

#[test]
fn a_connector_reloads_its_file_on_sighup_and_lets_sessions_finish_on_sigterm() {
    use_own_loopback();
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let signal = |signal| shop.deployment.signal("connector", signal);
    let config = shop.deployment.path("connector.toml");
    let right = std::fs::read_to_string(&config).expect("the configuration");
    let load = |text: &str| {
        std::fs::write(&config, text).expect("the file is written");
        signal(Signal::HUP);
    };
    let logged = |text: &str| {
        wait(text, || {
            std::fs::read_to_string(shop.deployment.path("connector.log")).is_ok_and(|log| log.contains(text))
        });
    };

    let mut live = session(address);
    load("nonsense");
    logged("configuration not reloaded");
    let mut answer = [0; 11];
    live.write_all(b"still here\n").expect("the session continues");
    live.read_exact(&mut answer).expect("an answer");
    load(&right.replace("\"127.0.0.1\"]", "\"127.0.0.2\"]"));
    assert!(is_cut(&mut live), "no longer allowed");
    // Otherwise the connector's report of that could reach the broker after the next session has opened.
    let path =
        ["path", "--user", "ann@test.example", "--host", "shop.internal", "--port", &shop.app.port().to_string()];
    wait("the broker to know", || shop.deployment.run(&path).status.code() == Some(1));
    load(&right);

    let mut live = session(address);
    signal(Signal::TERM);
    logged("new sessions go to other connectors");
    assert!(exchange(address).is_ok(), "there is no other connector");
    live.write_all(b"still here\n").expect("the session continues");
    live.read_exact(&mut answer).expect("an answer");
    assert_eq!(&answer, b"STILL HERE\n");
    drop(live);
    logged("connector stopped");
}

#[test]
fn a_half_closed_stream_passes_through_without_losing_data() {
    use_own_loopback();
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let mut stream = TcpStream::connect(address).expect("the listener");
    let mut sender = stream.try_clone().expect("a clone");
    let sent = std::thread::spawn(move || {
        let line = [b"abcdefghijklmnopqrstuvwxyz012345".repeat(2_000), vec![b'\n']].concat();
        for _ in 0..500 {
            sender.write_all(&line).expect("the write succeeds");
        }
        sender.shutdown(std::net::Shutdown::Write).expect("the write side is closed");
        line.len() * 500
    });
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("the stream can be read to its end");
    assert_eq!(answer.len(), sent.join().expect("the sender does not panic"));
    assert!(answer.iter().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || *byte == b'\n'));
}

#[test]
fn an_exhausted_code_and_an_unknown_user_are_rejected_with_the_reason() {
    use_own_loopback();
    let shop = Shop::open(1);
    let code = shop.deployment.secret("device", "ann@test.example");
    let web = shop.deployment.brokers[0].web.to_string();
    let enrol = |name: &str| {
        let state = shop.deployment.path(name);
        shop.deployment.run(&[
            "client",
            "enrol",
            "--web",
            &web,
            "--code",
            &code,
            "--name",
            name,
            "--state",
            text(&state),
        ])
    };
    assert!(enrol("first").status.success());
    let again = shop.deployment.secret("device", "ann@test.example");
    let dir = shop.deployment.path("first");
    shop.deployment.ok(&["client", "enrol", "--web", &web, "--code", &again, "--name", "first", "--state", text(&dir)]);
    let listed = shop.deployment.json(&["device", "list", "--json"]);
    let named = listed["devices"].as_array().expect("a list").iter().filter(|device| device["name"] == "first");
    assert_eq!(named.count(), 1, "a new code replaces the entry: {listed}");
    let second = enrol("second");
    assert!(!second.status.success());
    let said = String::from_utf8_lossy(&second.stderr).to_lowercase();
    assert!(said.contains("used"), "{said}");
    let unknown = shop.deployment.run(&[
        "key",
        "create",
        "--kind",
        "device",
        "--name",
        "x",
        "--target",
        "nobody@test.example",
        "--uses",
        "1",
    ]);
    assert!(!unknown.status.success());
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("nobody@test.example"));
}

#[test]
fn a_user_and_a_revoked_connector_can_enrol_again_in_the_same_state_directory() {
    use_own_loopback();
    let mut shop = Shop::open(1);
    let (host, port) = ("shop.internal", shop.app.port());
    let state = shop.deployment.client("ann", "ann@test.example");
    let reached = |shop: &Shop| shop.nc(&state, host, port).0 == "HELLO\n";
    wait("the application", || reached(&shop));
    // Disabling the user, even briefly, voids the login permanently.
    let user = format!("/scim/v2/Users/{}", shop.ann);
    for active in [false, true] {
        shop.patch(0, &user, serde_json::json!([{ "op": "replace", "path": "active", "value": active }]));
    }
    assert!(!reached(&shop));
    assert_eq!(shop.deployment.client("ann", "ann@test.example"), state);
    wait("the application, with a new login", || reached(&shop));

    let enrol = |shop: &Shop| {
        let (secret, web) = (shop.deployment.secret("connector", "here"), shop.deployment.brokers[0].web.to_string());
        let state = shop.deployment.path("connector");
        let state = text(&state);
        shop.deployment.run(&[
            "connector",
            "enrol",
            "--web",
            &web,
            "--secret",
            &secret,
            "--name",
            "again",
            "--state",
            state,
        ])
    };
    let said = |output: std::process::Output| String::from_utf8(output.stderr).expect("valid UTF-8");
    assert!(said(enrol(&shop)).contains("another process uses"));

    // A copy of the directory on another machine, as in a cloned virtual machine.
    let (config, copy) = (shop.deployment.path("connector.toml"), shop.deployment.path("copy"));
    let copied = std::process::Command::new("cp").arg("-a").args([&shop.deployment.path("connector"), &copy]).status();
    assert!(copied.expect("`cp` runs").success());
    let text_of = |path: &std::path::Path| std::fs::read_to_string(path).expect("a file");
    let own = text_of(&config);
    let copy_config = shop.deployment.path("copy.toml");
    let state = format!("{:?}", shop.deployment.path("connector"));
    std::fs::write(&copy_config, own.replace(&state, &format!("{copy:?}"))).expect("a connector's configuration");
    shop.deployment.spawn("copy", &["connector", "run", "--config", text(&copy_config)]);
    wait("the copy to be noticed", || shop.deployment.get("connectors")["connectors"][0]["copied"] == true);
    let log = text_of(&shop.deployment.path("connector.log"));
    assert!(log.contains("another machine uses the same identity: enrol each machine separately"), "{log}");
    shop.deployment.wait_until_it_says("health", "connector `connector` was cloned");
    shop.deployment.kill("copy");

    shop.deployment.kill("connector");
    assert!(said(enrol(&shop)).contains("still valid"));
    shop.deployment.ok(&["revoke", "connector", "connector"]);
    shop.deployment.spawn("connector", &["connector", "run", "--config", text(&config)]);
    wait("the reason", || {
        text_of(&shop.deployment.path("connector.log")).contains("this connector was revoked: enrol it again")
    });
    shop.deployment.kill("connector");
    let output = enrol(&shop);
    assert!(output.status.success(), "{}", said(output));
    shop.deployment.spawn("connector", &["connector", "run", "--config", text(&config)]);
    wait("the application through the re-enrolled connector", || reached(&shop));
}

#[test]
fn a_policy_in_short_form_is_enforced_and_shown_with_its_cedar() {
    use_own_loopback();
    let shop = Shop::open(1);
    let (ann, port) = (shop.deployment.client("ann", "ann@test.example"), shop.app.port());
    let policy = |hours: &str| {
        format!(
            "kind: Policy\nname: sales-shop\nallow:\n  groups: [sales, people/nobody]\n  segments: [shop]\n  when:\n    \
             login_within: 12h\n    hours: {hours}\n    attributes: {{userName: ann@test.example}}\n"
        )
    };
    assert!(shop.deployment.apply(&policy("{from: 0:00, to: '24:00', zone: Asia/Kolkata}")).status.success());
    wait("the connector", || shop.nc(&ann, "shop.internal", port).0 == "HELLO\n");

    let yaml = shop.deployment.ok(&["get", "policies", "-o", "yaml"]);
    for part in
        ["groups:\n  - sales", "login_within: 12h", "context.auth_age < 43200", "principal in [Group::\"sales\""]
    {
        assert!(yaml.contains(part), "{part}: {yaml}");
    }
    let again = shop.deployment.apply(&yaml);
    assert!(String::from_utf8_lossy(&again.stdout).contains("no changes"), "{again:?}");
    let group = format!("/scim/v2/Groups/{}", shop.group);
    shop.patch(0, &group, json!([{"op": "replace", "path": "displayName", "value": "sellers"}]));
    assert!(shop.deployment.ok(&["get", "policies", "-o", "yaml"]).contains("groups:\n  - sellers"));

    let target = shop.target();
    let who = shop.deployment.ok(&["policy", "who-can", &target]);
    assert!(who.contains("ann@test.example") && !who.contains("bob@"), "{who}");
    let what = shop.deployment.ok(&["policy", "what-can", "ann@test.example"]);
    assert!(what.contains("shop.internal") && what.contains(&port.to_string()), "{what}");
    assert!(!shop.deployment.ok(&["policy", "what-can", "bob@test.example"]).contains("shop.internal"));
    assert!(shop.deployment.ok(&["policy", "schema"]).contains("entity User in [Group]"));

    let wrong = shop.deployment.apply(&policy("{from: 8:00, to: 18:00, zone: Calcutta}"));
    let said = String::from_utf8_lossy(&wrong.stderr);
    assert!(said.contains("`zone: Calcutta` is not a time zone"), "{said}");
}

#[test]
fn a_change_that_breaks_a_test_is_refused_and_one_that_ends_sessions_is_announced() {
    use_own_loopback();
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let _live = session(address);
    let policy = |groups: &str| {
        let to = shop.target();
        format!(
            "kind: Policy\nname: sales-shop\nallow: {{groups: [{groups}], segments: [shop]}}\ntests:\n\
             - {{user: ann@test.example, to: '{to}', allowed: true}}\n- {{user: bob@test.example, to: '{to}', allowed: false}}\n"
        )
    };
    let write = |name: &str, text: &str| {
        let path = shop.deployment.path(name);
        std::fs::write(&path, text).expect("a file");
        path
    };
    assert!(shop.deployment.apply(&policy("sales")).status.success());
    assert_eq!(shop.deployment.ok(&["policy", "test"]), "2 tests passed\n");

    let wrong = write("wrong.yaml", &policy("buyers"));
    let tested = shop.deployment.run(&["policy", "test", "-f", text(&wrong)]);
    let said = String::from_utf8_lossy(&tested.stderr);
    let why = "expects access, but it is denied: no policy allows it";
    assert!(tested.status.code() == Some(1) && said.contains("wrong.yaml:1: ") && said.contains(why), "{said}");
    let applied = shop.deployment.apply(&policy("buyers"));
    assert!(!applied.status.success() && String::from_utf8_lossy(&applied.stderr).contains(why), "{applied:?}");
    let deleted = shop.deployment.apply("kind: Policy\nname: closed\ndeny: {segments: [shop]}\n");
    assert!(!deleted.status.success(), "another policy may not break the test either");

    let without_tests = policy("buyers").split("tests:").next().expect("the policy").to_owned();
    let draft = write("draft.yaml", &without_tests);
    let diff = shop.deployment.run(&["diff", "-f", text(&draft)]);
    let said = String::from_utf8_lossy(&diff.stderr);
    assert!(said.contains("this would end 1 open session"), "{said}");
    assert!(exchange(address).is_ok(), "a dry run changes nothing");
}
