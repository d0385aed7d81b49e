//! Operating a broker: checking its configuration, diagnosing problems, and reloading the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{FileExt as _, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use selvedge_e2e::alerts::metrics_of_alerts;
use selvedge_e2e::shop::Shop;
use selvedge_e2e::{Deployment, Signal, binary, http_get, text, wait, without_settings};
use serde_json::Value;

/// Findings that depend on the machine that runs the tests.
const OF_THE_MACHINE: [&str; 5] = ["SE0111", "SE0403", "SE0404", "SE0405", "SE0406"];

const WRONG: &str = include_str!("../golden/config-wrong.toml");
const RIGHT: &str = include_str!("../golden/config-right.toml");

#[test]
fn every_mistake_in_a_configuration_is_reported_at_once_with_its_position() {
    let files = Files::new();
    let file = files.put("wrong.toml", WRONG);
    let variables = [("SELVEDGE_BROKER_LIMITS_SESSIONS", "few"), ("SELVEDGE_BROKER_NMAE", "a")];
    let check = files.run(&["config", "check", &file, "--set", "edge.bnid=127.0.0.1:1"], &variables);
    assert_eq!(check.status.code(), Some(2));
    files.golden(&check.stdout, "config-wrong.txt");
    let json = files.run(&["config", "check", &file, "--json"], &[]);
    let json: Value = serde_json::from_slice(&json.stdout).expect("JSON");
    assert_eq!(json["ok"], false);
    assert!(json["problems"].as_array().is_some_and(|problems| problems.len() > 5), "{json}");

    let broker = files.run(&["broker", "--config", &file], &[]);
    assert_eq!(broker.status.code(), Some(2));
    let said = String::from_utf8_lossy(&broker.stderr).into_owned();
    assert!(said.contains("SE0301") && said.contains("wrong.toml:3: "), "{said}");
}

#[test]
fn a_valid_configuration_is_shown_with_the_origin_of_each_value() {
    let files = Files::new();
    let file = files.put("right.toml", RIGHT);
    let check = files.run(&["config", "check", &file], &[]);
    assert_eq!(check.status.code(), Some(0), "{}", String::from_utf8_lossy(&check.stdout));
    let variables = [("SELVEDGE_BROKER_REGION", "eu-west"), ("SELVEDGE_LOG", "debug")];
    let args = [
        "config",
        "show",
        &file,
        "--origin",
        "--set",
        "limits.sessions=9000",
        "--otlp-endpoint",
        "http://127.0.0.1:4317",
    ];
    files.golden(&files.run(&args, &variables).stdout, "config-origin.txt");
    // The output without origins is itself a valid file with the same meaning.
    let shown = files.run(&["config", "show", &file], &[]);
    files.golden(&shown.stdout, "config-show.txt");
    let again = files.put("again.toml", &String::from_utf8(shown.stdout).expect("valid UTF-8"));
    files.golden(&files.run(&["config", "show", &again], &[]).stdout, "config-show.txt");
}

#[test]
fn the_doctor_diagnoses_running_stopped_and_isolated_brokers() {
    let mut deployment = Deployment::for_failover(binary());
    let region = "kind: Region\nname: here\nlatitude: 50.1\nlongitude: 8.7\n";
    assert!(deployment.apply(region).status.success());
    let position = deployment.json(&["cluster", "status", "--json"])["position"].clone();

    let mut found = Vec::new();
    wait("the region at b1", || {
        found = doctor(&deployment, "b1").1;
        found.iter().any(|finding| finding.check == "regions" && finding.level == "fine")
    });
    let unexpected = |found: &[Finding], levels: &[&str]| {
        let is = |finding: &&Finding| levels.contains(&&*finding.level) && !is_of_the_machine(finding);
        found.iter().filter(is).map(|finding| finding.message.clone()).collect::<Vec<_>>()
    };
    assert_eq!(unexpected(&found, &["warning", "error"]), [""; 0]);
    let fine = |check: &str| found.iter().filter(|finding| finding.check == check && finding.level == "fine").count();
    for check in ["edge listener", "web listener", "peer listener", "ops listener", "leader", "freshness lease"] {
        assert_eq!(fine(check), 1, "{check}: {found:#?}");
    }
    for check in ["certificate", "issuer", "issuers", "voters", "log", "state", "snapshot", "audit journal"] {
        assert_eq!(fine(check), 1, "{check}: {found:#?}");
    }
    assert_eq!(fine("other brokers"), 2, "{found:#?}");
    let roles = found.iter().find(|finding| finding.check == "roles").expect("roles");
    assert!(roles.level == "note" && roles.message.contains("every role"), "{roles:?}");
    assert_eq!(report(&deployment, "b1")["running"], deployment.broker_pid(0));
    let joined = doctor(&deployment, "b2").1;
    let certificate = joined.iter().find(|finding| finding.check == "certificate").expect("a certificate");
    assert_eq!(certificate.level, "fine", "{certificate:?}");
    // The doctor did not disturb the running broker.
    deployment.ok(&["cluster", "settings", "--lease", "12s", "--hold", "30s"]);
    assert_ne!(deployment.json(&["cluster", "status", "--json"])["position"], position);

    deployment.kill_broker(0);
    found = doctor(&deployment, "b1").1;
    assert!(report(&deployment, "b1")["running"].is_null());
    assert!(found.iter().any(|finding| finding.message.starts_with("the broker is not running")), "{found:#?}");
    assert_eq!(unexpected(&found, &["error"]), [""; 0]);
    for check in ["edge listener", "web listener", "peer listener", "ops listener"] {
        let listener = found.iter().find(|finding| finding.check == check).expect("a listener");
        assert!(listener.level == "fine" && listener.message.contains("is free"), "{listener:?}");
    }
    let state = found.iter().find(|finding| finding.check == "state").expect("the state");
    assert!(state.level == "fine" && state.message.contains("applied entry"), "{state:?}");
    assert_eq!(found.iter().filter(|finding| finding.code == "SE0408" && finding.level == "fine").count(), 2);

    deployment.kill_broker(1);
    deployment.kill_broker(2);
    let (code, found) = doctor(&deployment, "b1");
    assert_eq!(code, Some(2), "{found:#?}");
    assert_eq!(found.iter().filter(|finding| finding.code == "SE0408" && finding.level == "warning").count(), 2);
    assert!(found.iter().any(|finding| finding.check == "majority" && finding.level == "error"), "{found:#?}");

    // The doctor changed nothing: all three brokers restart with their state.
    (0..3).for_each(|number| deployment.spawn_broker(number));
    (0..3).for_each(|number| deployment.wait_ready(number));
    assert_eq!(deployment.json(&["cluster", "status", "--json"])["lease_ms"], 12_000);
}

#[test]
fn the_doctor_reports_deliberate_damage() {
    let mut deployment = Deployment::start(binary(), 1);
    deployment.directory("people");
    deployment.ok(&["cluster", "settings", "--lease", "5s", "--hold", "30s"]);
    // The doctor waits until a running broker has written its state.
    let (code, found) = doctor(&deployment, "b1");
    assert_eq!(code, Some(1), "one broker is one issuer: {found:#?}");
    assert!(found.iter().any(|finding| finding.code == "SE0409" && finding.level == "warning"), "{found:#?}");
    deployment.kill_broker(0);
    let data = deployment.path("b1");
    let errors = |deployment: &Deployment| -> BTreeSet<String> {
        let (code, found) = doctor(deployment, "b1");
        let errors: BTreeSet<String> =
            found.iter().filter(|finding| finding.level == "error").map(|finding| finding.code.clone()).collect();
        assert_eq!(code == Some(2), !errors.is_empty(), "{found:#?}");
        for finding in found.iter().filter(|finding| ["warning", "error"].contains(&&*finding.level)) {
            assert!(finding.next.is_some(), "no next step in {finding:?}");
        }
        errors.into_iter().filter(|code| !OF_THE_MACHINE.contains(&code.as_str())).collect()
    };
    assert_eq!(errors(&deployment), BTreeSet::new(), "the broker is down, but nothing is damaged");
    let only = |code: &str| BTreeSet::from([code.to_owned()]);

    let taken = TcpListener::bind(deployment.brokers[0].web).expect("its port is free");
    assert_eq!(errors(&deployment), only("SE0407"));
    drop(taken);

    let identity = data.join("node/identity.pem");
    with_mode(&identity, 0o644, || assert_eq!(errors(&deployment), only("SE0401")));
    let segment = file_under(&data.join("audit"), "seg");
    flipped(&segment, 40, || assert_eq!(errors(&deployment), only("SE0202")));
    flipped(&data.join("node.id"), 30, || assert_eq!(errors(&deployment), only("SE0114")));
    let first = file_under(&data.join("log"), "seg");
    flipped(&first, 20, || assert!(!errors(&deployment).is_empty(), "a damaged log must be reported"));
    let seal = data.join("node/seal.key");
    let sealed = BTreeSet::from(["SE0409".to_owned(), "SE0422".to_owned()]);
    flipped(&seal, 3, || assert_eq!(errors(&deployment), sealed, "the sealed keys of the issuer and of the broker"));

    let config = deployment.path("b1.toml");
    let right = std::fs::read_to_string(&config).expect("the configuration");
    let bind = format!("web = {{ bind = \"{}\"", deployment.brokers[0].web);
    let files =
        format!("{bind}, certificate = {:?}, key = {:?}", deployment.path("web.pem"), deployment.path("web.key"));
    std::fs::write(&config, right.replace(&bind, &files)).expect("the file is written");
    assert_eq!(errors(&deployment), only("SE0402"), "the files do not exist");
    let one = rcgen::generate_simple_self_signed(vec!["web.test".to_owned()]).expect("a certificate");
    let other = rcgen::generate_simple_self_signed(vec!["web.test".to_owned()]).expect("a certificate");
    std::fs::write(deployment.path("web.pem"), one.cert.pem()).expect("the file is written");
    std::fs::write(deployment.path("web.key"), other.signing_key.serialize_pem()).expect("the file is written");
    assert_eq!(errors(&deployment), only("SE0402"), "the key belongs to another certificate");
    std::fs::write(deployment.path("web.key"), one.signing_key.serialize_pem()).expect("the file is written");
    assert_eq!(errors(&deployment), BTreeSet::new());
    let (_, found) = doctor(&deployment, "b1");
    let web = found.iter().find(|finding| finding.code == "SE0402").expect("the web certificate");
    assert!(
        web.level == "warning" && web.message.contains("web.test"),
        "the certificate's name does not match the listener: {web:?}"
    );

    let is_short = |finding: &Finding| finding.check == "length of the lease" && finding.message.starts_with("5000 ms");
    assert!(!doctor(&deployment, "b1").1.iter().any(is_short));
    std::fs::write(&config, right.replace("\"test\"", "\"wan\"")).expect("the file is written");
    assert!(doctor(&deployment, "b1").1.iter().any(is_short), "elections take longer over long distances");

    std::fs::write(&config, right.replace("data_dir", "data_dri")).expect("the file is written");
    assert_eq!(errors(&deployment), only("SE0301"));
    std::fs::write(&config, right.replace("/b1\"", "/nowhere\"")).expect("the file is written");
    assert_eq!(errors(&deployment), only("SE0302"));
    std::fs::write(&config, &right).expect("the file is written");

    let renamed = deployment.run(&["cluster", "doctor", "--config", text(&config), "--set", "host=new.test"]);
    let renamed = String::from_utf8(renamed.stdout).expect("valid UTF-8");
    assert!(renamed.contains("gets the name `new.test`") && !renamed.contains("SE0401"), "{renamed}");

    let human = deployment.run(&["cluster", "doctor", "--config", text(&config), "--quiet"]);
    let said = String::from_utf8(human.stdout).expect("valid UTF-8");
    assert!(said.contains("warning  issuers") && said.contains("SE0409: add a second broker"), "{said}");
    assert!(!said.contains("fine "), "{said}");
    deployment.start_broker(0);
}

#[test]
fn a_reload_applies_log_level_limits_and_certificate_and_an_invalid_file_changes_nothing() {
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let port = shop.app.port();
    wait("a session", || shop.nc(&ann, "shop.internal", port).0 == "HELLO\n");
    let config = shop.deployment.path("b1.toml");
    let right = std::fs::read_to_string(&config).expect("the configuration");
    let log = shop.deployment.path("b1.log");
    let lines = |what: &str| std::fs::read_to_string(&log).expect("the log").matches(what).count();
    let reload = |shop: &Shop| shop.deployment.run(&["config", "reload", text(&config), "--json"]);
    let reloaded = |shop: &Shop| -> Value {
        let output = reload(shop);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("JSON")
    };
    let fields = |answer: &Value, name: &str| -> Vec<String> {
        let changes = answer[name].as_array().expect("a list").iter();
        changes.map(|change| change["field"].as_str().expect("a field").to_owned()).collect()
    };
    let same = reloaded(&shop);
    assert_eq!((fields(&same, "changed"), fields(&same, "needs_restart")), (vec![], vec![]));

    // The connector already uses the only control stream that the new limit allows.
    assert_eq!(lines(" DEBUG "), 0);
    let changed =
        format!("log = \"debug\"\n{}[limits]\ncontrol_streams = 1\n", right.replace("\"b1.brokers", "\"b9.brokers"));
    std::fs::write(&config, &changed).expect("the file is written");
    let answer = reloaded(&shop);
    assert_eq!(fields(&answer, "changed"), ["log", "limits.control_streams"]);
    assert_eq!(fields(&answer, "needs_restart"), ["host"]);
    assert_eq!(answer["changed"][1]["from"], "20000");
    wait("log lines of the new level", || lines(" DEBUG ") > 0);
    let (printed, said, _) = shop.nc(&ann, "shop.internal", port);
    assert_eq!(printed, "", "a second control stream exceeds the limit: {said}");

    std::fs::write(&config, changed.replace("control_streams = 1", "control_streams = 0\nsesions = 1"))
        .expect("the file is written");
    let refused = reload(&shop);
    assert_eq!(refused.status.code(), Some(2));
    let before = lines("cannot reload the configuration; nothing has changed");
    // `config reload` rejects the file before contacting the broker, so send SIGHUP to test the broker's own check.
    shop.deployment.signal_broker(0, Signal::HUP);
    wait("the broker to reject the file", || lines("cannot reload the configuration; nothing has changed") > before);
    let log_text = std::fs::read_to_string(&log).expect("the log");
    assert!(
        log_text.contains("b1.toml:12") && log_text.contains("limits.sessions"),
        "every mistake is logged with its line: {log_text}"
    );
    assert_eq!(shop.nc(&ann, "shop.internal", port).0, "", "the previous limit still applies");

    std::fs::write(&config, &right).expect("the file is written");
    let before = lines("configuration reloaded");
    shop.deployment.signal_broker(0, Signal::HUP);
    wait("the reload after the signal", || lines("configuration reloaded") > before);
    wait("a session", || shop.nc(&ann, "shop.internal", port).0 == "HELLO\n");

    certificates(&mut shop, &config, &right, &reload, &reloaded);
}

/// After a reload the web listener uses the operator's certificate, and keeps it if the files become invalid.
fn certificates(
    shop: &mut Shop,
    config: &Path,
    right: &str,
    reload: &dyn Fn(&Shop) -> Output,
    reloaded: &dyn Fn(&Shop) -> Value,
) {
    let web = shop.deployment.brokers[0].web;
    let make = || rcgen::generate_simple_self_signed(vec!["web.test".to_owned()]).expect("a certificate");
    let (one, two) = (make(), make());
    let put = |certificate: &str, key: &str| {
        std::fs::write(shop.deployment.path("web.pem"), certificate).expect("the file is written");
        std::fs::write(shop.deployment.path("web.key"), key).expect("the file is written");
    };
    put(&one.cert.pem(), &one.signing_key.serialize_pem());
    let bind = format!("web = {{ bind = \"{web}\"");
    let files = format!(
        "{bind}, certificate = {:?}, key = {:?}",
        shop.deployment.path("web.pem"),
        shop.deployment.path("web.key")
    );
    std::fs::write(config, right.replace(&bind, &files)).expect("the file is written");
    assert!(!trusts(web, &one.cert.pem()));
    let answer = reloaded(shop);
    assert_eq!(answer["certificate"], true, "{answer}");
    assert!(trusts(web, &one.cert.pem()));

    put(&two.cert.pem(), &one.signing_key.serialize_pem());
    let refused = reload(shop);
    assert_eq!(refused.status.code(), Some(2));
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(said.contains("kept its current configuration") && said.contains("web certificate"), "{said}");
    assert!(trusts(web, &one.cert.pem()), "the old certificate is kept");
    put(&two.cert.pem(), &two.signing_key.serialize_pem());
    // The broker may already have loaded the certificate on its own, in which case the reload finds no change.
    let answer = reloaded(shop);
    assert!(answer["certificate"].is_boolean(), "{answer}");
    assert!(trusts(web, &two.cert.pem()) && !trusts(web, &one.cert.pem()));
}

#[test]
fn a_running_broker_exports_every_metric_used_by_an_alert() {
    let deployment = Deployment::start(binary(), 2);
    deployment.directory("people");
    let mut wanted = metrics_of_alerts();
    wanted.retain(|name| !name.starts_with("selvedge_portal_"));
    assert!(wanted.len() > 15, "{wanted:?}");
    let mut missing = BTreeSet::new();
    wait("every metric", || {
        let answer = http_get(deployment.brokers[0].ops, "/metrics").expect("the ops listener answers");
        let exported: BTreeSet<&str> =
            answer.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
        missing = wanted.iter().filter(|name| !exported.contains(name.as_str())).cloned().collect();
        missing.is_empty()
    });
    assert!(missing.is_empty(), "{missing:?}");
}

#[derive(Debug)]
struct Finding {
    level: String,
    code: String,
    check: String,
    message: String,
    next: Option<String>,
}

fn report(deployment: &Deployment, name: &str) -> Value {
    let config = deployment.path(&format!("{name}.toml"));
    let output = deployment.run(&["cluster", "doctor", "--config", text(&config), "--json"]);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// Runs the doctor, and returns its exit code and findings.
fn doctor(deployment: &Deployment, name: &str) -> (Option<i32>, Vec<Finding>) {
    let config = deployment.path(&format!("{name}.toml"));
    let output = deployment.run(&["cluster", "doctor", "--config", text(&config), "--json"]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    let of = |finding: &Value, name: &str| finding[name].as_str().unwrap_or_default().to_owned();
    let findings = report["findings"].as_array().expect("findings").iter().map(|finding| Finding {
        level: of(finding, "level"),
        code: of(finding, "code"),
        check: of(finding, "check"),
        message: of(finding, "message"),
        next: finding["next"].as_str().map(str::to_owned),
    });
    (output.status.code(), findings.collect())
}

fn is_of_the_machine(finding: &Finding) -> bool {
    OF_THE_MACHINE.contains(&finding.code.as_str())
}

/// The files of a test, and commands that see only the given `SELVEDGE_*` variables.
struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn put(&self, name: &str, content: &str) -> String {
        let path = self.0.path().join(name);
        std::fs::write(&path, content).expect("the file is written");
        text(&path).to_owned()
    }

    fn run(&self, args: &[&str], variables: &[(&str, &str)]) -> Output {
        let mut command = Command::new(binary());
        without_settings(&mut command);
        command.args(args).envs(variables.iter().copied()).output().expect("the binary runs")
    }

    /// Compares output with a golden file; `SELVEDGE_BLESS=1` updates the file instead.
    fn golden(&self, printed: &[u8], name: &str) {
        let printed = String::from_utf8(printed.to_vec()).expect("valid UTF-8");
        let printed = printed.replace(&format!("{}/", self.0.path().display()), "");
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
        if std::env::var_os("SELVEDGE_BLESS").is_some() {
            std::fs::write(&path, &printed).expect("the file is written");
        }
        let golden = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        assert_eq!(printed, golden, "{} (to update it, set SELVEDGE_BLESS=1)", path.display());
    }
}

/// Returns true if the web listener's certificate is issued by this authority.
fn trusts(web: SocketAddr, ca_pem: &str) -> bool {
    let asked = async {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let ca = reqwest::Certificate::from_pem(ca_pem.as_bytes())?;
        let client = reqwest::Client::builder().tls_certs_only([ca]).resolve("web.test", web).build()?;
        client.get(format!("https://web.test:{}/api/v1/openapi.json", web.port())).send().await
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(asked).is_ok()
}

/// Calls `run` with one byte of a file changed, then restores it.
fn flipped(path: &Path, at: u64, run: impl FnOnce()) {
    let file = std::fs::File::options().read(true).write(true).open(path);
    let file = file.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("the file is long enough");
    file.write_all_at(&[byte[0] ^ 0x55], at).expect("the file is written");
    run();
    file.write_all_at(&byte, at).expect("the file is written");
}

/// Calls `run` with a different mode on a file, then restores it.
fn with_mode(path: &Path, mode: u32, run: impl FnOnce()) {
    let before = std::fs::metadata(path).expect("the file exists").permissions();
    std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).expect("the mode is changed");
    run();
    std::fs::set_permissions(path, before).expect("the mode is restored");
}

/// Returns the first non-empty file under a directory whose name contains `part`.
fn file_under(dir: &Path, part: &str) -> PathBuf {
    let mut open = vec![dir.to_owned()];
    let mut found: BTreeMap<String, PathBuf> = BTreeMap::new();
    while let Some(dir) = open.pop() {
        for entry in std::fs::read_dir(&dir).expect("a directory").map(|entry| entry.expect("an entry")) {
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if path.is_dir() {
                open.push(path);
            } else if name.contains(part) && entry.metadata().expect("the file exists").len() > 0 {
                found.insert(text(&path).to_owned(), path);
            }
        }
    }
    found.into_values().next().unwrap_or_else(|| panic!("no `{part}` file under {}", dir.display()))
}
