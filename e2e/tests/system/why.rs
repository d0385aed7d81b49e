//! Explanations and alarms follow an outage and its end, and pages explain a lost quorum.

use std::process::Command;

use selvedge_e2e::shop::{Shop, upper_case_server};
use selvedge_e2e::{Deployment, binary, said, text, wait};

const EXPLAIN: &str = "explain --user ann@test.example shop";
const WHY: &str = "/console/why?user=ann@test.example&to=shop";

/// The first broker's pages, as an auditor sees them.
struct Pages {
    origin: String,
    cookie: String,
}

impl Pages {
    fn of(deployment: &Deployment) -> Self {
        let made = deployment.json(&["token", "create", "auditor", "--role", "auditor", "--json"]);
        let cookie = format!("__Host-selvedge-console={}", made["token"].as_str().expect("a token"));
        Self { origin: format!("https://{}", deployment.brokers[0].web), cookie }
    }

    fn get(&self, path: &str) -> String {
        let mut curl = Command::new("curl");
        curl.args(["-sSkm", "30", "--noproxy", "*", "-H", "Accept: text/html", "-b", &self.cookie]);
        said(&curl.arg(format!("{}{path}", self.origin)).output().expect("curl runs"))
    }

    #[track_caller]
    fn wait_for(&self, path: &str, expected: &str) {
        wait(&format!("{path} to say `{expected}`"), || self.get(path).contains(expected));
    }

    #[track_caller]
    fn wait_for_no_alarm(&self) {
        wait("the alarm to clear", || {
            let overview = self.get("/console");
            overview.contains("Needs attention") && !overview.contains("is unreachable")
        });
    }
}

fn start_connector(deployment: &mut Deployment) {
    let config = deployment.path("connector.toml");
    deployment.spawn("connector", &["connector", "run", "--config", text(&config)]);
}

#[test]
fn a_dead_connector_is_explained_and_its_alarm_clears_without_another_attempt() {
    let mut shop = Shop::open(1);
    let pages = Pages::of(&shop.deployment);
    pages.wait_for(WHY, "ann@test.example must sign in");
    let ann = shop.deployment.client("ann", "ann@test.example");
    pages.wait_for(WHY, "ann@test.example can reach");

    shop.deployment.kill("connector");
    shop.deployment.wait_until_it_says(EXPLAIN, "but no connector is online (`connector`)");
    let explained = shop.deployment.json(&["explain", "--user", "ann@test.example", "shop", "--json"]);
    assert_eq!(explained["explanation"]["allowed"], true, "this and the exit code are about policy");
    pages.wait_for(WHY, "ann@test.example cannot reach");
    wait("an alarm", || {
        shop.nc(&ann, "shop.internal", shop.app.port());
        pages.get("/console").contains("is unreachable from here")
    });

    start_connector(&mut shop.deployment);
    pages.wait_for(WHY, "ann@test.example can reach");
    pages.wait_for_no_alarm();
}

#[test]
fn a_server_without_health_checks_is_judged_by_its_last_connection() {
    let mut shop = Shop::prepare(1);
    let [closed] = selvedge_e2e::free_ports();
    let port = closed.port();
    shop.deployment.apply_lines(&format!(
        "{{kind: Segment, name: shop, hosts: [shop.internal], tcp: ['{port}'], connector_groups: [here], health_checks: never}}"
    ));
    shop.deployment.connector("connector", &["shop.internal"]);
    let pages = Pages::of(&shop.deployment);
    let ann = shop.deployment.client("ann", "ann@test.example");
    pages.wait_for(WHY, "ann@test.example is allowed to reach");

    shop.nc(&ann, "shop.internal", port);
    shop.deployment.wait_until_it_says(EXPLAIN, "but the last connection failed");
    pages.wait_for("/console", "is unreachable from here");

    let server = std::net::TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
    std::thread::spawn(move || {
        server.incoming().try_for_each(|stream| {
            let stream = stream?;
            std::io::copy(&mut &stream, &mut &stream).map(drop)
        })
    });
    assert_eq!(shop.nc(&ann, "shop.internal", port).0, "hello\n");
    pages.wait_for(WHY, "ann@test.example can reach");
    pages.wait_for_no_alarm();
}

#[test]
fn pages_without_a_quorum_say_so_and_link_to_the_other_brokers() {
    let mut deployment = Deployment::for_failover(binary());
    let pages = Pages::of(&deployment);
    deployment.kill_broker(1);
    deployment.kill_broker(2);
    assert!(pages.get("/console/people").contains("Broker b1 has no quorum"), "even before the lease expires");
    pages.wait_for("/console/sign-in", "Broker b1 has no quorum");
    for path in ["/console", "/console/cluster", "/login/code"] {
        let page = pages.get(path);
        assert!(page.contains(&format!("href=\"https://{}{path}\"", deployment.brokers[2].web)), "{page}");
    }
    let stranger = Pages { origin: pages.origin.clone(), cookie: "__Host-selvedge-console=wrong".to_owned() };
    for path in ["/console/sign-in", "/login/code"] {
        let page = stranger.get(path);
        assert!(page.contains("This broker has no quorum"), "{page}");
        assert!(!page.contains(&deployment.brokers[2].web.to_string()), "{page}");
    }
    deployment.start_broker(1);
    wait("the notice to go", || !pages.get("/console/people").contains("no quorum"));
}

#[test]
#[ignore = "interop"]
fn an_administrator_follows_two_outages_in_a_browser() {
    let mut deployment = Deployment::for_failover(binary());
    let port = upper_case_server().port().to_string();
    deployment.user(&deployment.directory("people"), "ann@test.example");
    deployment.ok(&["app", "create", "shop", &format!("shop.internal:{port}"), "--user", "ann@test.example"]);
    let ann = deployment.client("ann", "ann@test.example");
    let state = deployment.enrol("connector", "connector", "default");
    let config = format!("state = {state:?}\nallow = ['127.0.0.1']\n[hosts]\n'shop.internal' = '127.0.0.1'\n");
    std::fs::write(deployment.path("connector.toml"), config).expect("a connector's configuration");
    let script = deployment.browser_script("why.js", &[]);
    script.run(|request: &str| {
        match request {
            "connect" => drop(deployment.run(&["client", "nc", "shop.internal", &port, "--state", text(&ann)])),
            "start connector" => start_connector(&mut deployment),
            "lose quorum" => (1..3).for_each(|number| deployment.kill_broker(number)),
            "restore quorum" => deployment.start_broker(1),
            _ => panic!("unknown request: {request}"),
        }
        String::new()
    });
}
