//! Datadog, Elasticsearch and OpenTelemetry as log receivers. The stand-ins follow their documentation.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use selvedge_e2e::{Deployment, binary, free_ports, said, text, tool, wait, wait_for};
use serde_json::{Value, json};

use crate::syslog::ids;
use crate::web_server::{Request, WebServer};

fn add(deployment: &Deployment, name: &str, address: SocketAddr, fields: &str) {
    std::fs::write(deployment.path("token"), "5f0c\n").expect("a file");
    let output = deployment.apply(&format!("{{kind: Receiver, name: {name}, address: '{address}', {fields}}}"));
    assert!(output.status.success(), "{}", said(&output));
}

/// Makes some changes, and returns the IDs of all records but that about the user `poison`.
fn work(deployment: &Deployment) -> BTreeSet<String> {
    let token = deployment.directory("people");
    for name in ["a", "b", "odd", "c", "poison", "d", "e"] {
        deployment.user(&token, &format!("{name}@test.example"));
    }
    let journal = deployment.ok(&["audit", "show", "--json"]);
    ids(&journal.lines().filter(|line| !line.contains("poison")).collect::<Vec<_>>().join("\n"))
}

/// Each record arrives once at a stand-in, and one is reported as rejected. `answer` stores the lines that it accepts.
fn gets_each_record_once(fields: &str, answer: fn(&Request, usize, &mut Vec<String>) -> (u16, String)) {
    let (deployment, stored) = (Deployment::start(binary(), 1), Arc::<Mutex<(usize, Vec<String>)>>::default());
    let kept = stored.clone();
    let server = WebServer::start(move |request| {
        let (requests, lines) = &mut *kept.lock().expect("not poisoned");
        *requests += 1;
        answer(request, *requests, lines)
    });
    let journal = work(&deployment);
    add(&deployment, "siem", server.address, &format!("token: {{file: token}}, {fields}"));
    let lines = || stored.lock().expect("not poisoned").1.clone();
    wait("all records", || journal.is_subset(&ids(&lines().join("\n"))));
    wait("their confirmation", || deployment.get("receivers")["receivers"][0]["waiting"] == 0);
    assert_eq!(lines().iter().collect::<BTreeSet<_>>().len(), lines().len(), "a record arrived twice");
    assert!(said(&deployment.run(&["health"])).contains("rejected 1 records"));
    assert!(said(&deployment.run(&["receiver", "resend", "siem"])).contains("1 records were rejected again"));
    assert_eq!(deployment.ok(&["receiver", "dismiss", "siem"]), "b1: dismissed 1 records\n");
}

#[test]
fn datadog_gets_each_record_once_despite_limits_and_a_bad_one() {
    gets_each_record_once("protocol: datadog", |request, number, stored| {
        assert_eq!((&*request.path, request.header("content-type")), ("/api/v2/logs", Some("application/json")));
        let logs: Vec<Value> = serde_json::from_str(&request.body).expect("an array");
        assert!(logs.iter().all(|log| log["timestamp"].is_u64() && log["hostname"] == "b1"));
        let status = match request.header("dd-api-key") {
            Some("5f0c") if number == 2 => 429,
            Some("5f0c") if logs.len() > 4 => 413,
            Some("5f0c") if request.body.contains("poison") => 400,
            Some("5f0c") => 202,
            _ => 403,
        };
        let accepted = logs.iter().filter(|_| status == 202);
        stored.extend(accepted.map(|log| log["message"].as_str().expect("text").to_owned()));
        (status, "{}".to_owned())
    });
}

#[test]
fn elasticsearch_gets_each_record_once_although_it_answers_200_for_those_that_it_refuses() {
    gets_each_record_once("protocol: elasticsearch", |request, number, stored| {
        assert!(request.path.starts_with("/logs-selvedge.audit-default/_bulk?") && request.body.ends_with('\n'));
        assert_eq!(request.header("authorization"), Some("ApiKey 5f0c"));
        let lines: Vec<Value> = request.body.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        let item = |(at, pair): (usize, &[Value])| {
            let (id, line) =
                (pair[0]["create"]["_id"].as_str().expect("an ID"), pair[1]["message"].as_str().expect("text"));
            let (status, error) = match () {
                () if number == 1 && at > 2 => (429, "es_rejected_execution_exception"),
                () if ids(&stored.join("\n")).contains(id) => (409, "version_conflict_engine_exception"),
                () if line.contains("poison") => (400, "document_parsing_exception"),
                () if pair[1]["selvedge"].to_string().contains("odd@") => {
                    assert!(request.path.contains("items.*.failure_store"));
                    return json!({ "create": { "status": 201, "failure_store": "used" } });
                }
                () => {
                    stored.push(line.to_owned());
                    return json!({ "create": { "status": 201 } });
                }
            };
            json!({ "create": { "status": status, "error": { "type": error } } })
        };
        (200, json!({ "items": lines.chunks(2).enumerate().map(item).collect::<Value>() }).to_string())
    });
}

#[test]
fn an_otlp_server_gets_no_record_again_after_a_partial_success() {
    gets_each_record_once("protocol: otlp", |request, number, stored| {
        assert_eq!((&*request.path, request.header("authorization")), ("/v1/logs", Some("Bearer 5f0c")));
        match number {
            1 => return (503, String::new()),
            2 => return (200, "<html>Please sign in</html>".to_owned()),
            _ => {}
        }
        let (bad, good): (Vec<_>, Vec<_>) = bodies(&request.body).into_iter().partition(|line| line.contains("poison"));
        stored.extend(good);
        (200, json!({ "partialSuccess": { "rejectedLogRecords": bad.len().to_string() } }).to_string())
    });
}

#[test]
#[ignore = "interop"]
fn a_receiver_with_headers_is_added_and_its_rejected_record_resent_in_a_browser() {
    let deployment = Deployment::start(binary(), 1);
    let journal = work(&deployment);
    let lines = Arc::<Mutex<Vec<String>>>::default();
    let is_fixed = Arc::<AtomicBool>::default();
    let (stored, accepts_all) = (lines.clone(), is_fixed.clone());
    let server = WebServer::start(move |request| {
        assert_eq!((request.header("x-api-key"), request.header("authorization")), (Some("5f0c"), None));
        if request.body.contains("poison") && !accepts_all.load(Ordering::SeqCst) {
            return (400, String::new());
        }
        stored.lock().expect("not poisoned").extend(bodies(&request.body));
        (200, String::new())
    });
    deployment.browser_script("receivers.js", &[&server.address.to_string()]).run(|_: &str| {
        wait("the rejection", || deployment.get("receivers")["receivers"][0]["set_aside"] == 1);
        is_fixed.store(true, Ordering::SeqCst);
        String::new()
    });
    let lines = || lines.lock().expect("not poisoned").clone();
    assert_eq!(lines().iter().filter(|line| line.contains("poison")).count(), 1);
    is_sealed(&deployment, &journal, lines);
}

/// The bodies of the logs in lines of OTLP's JSON.
fn bodies(requests: &str) -> Vec<String> {
    let logs = |mut request: Value| request["resourceLogs"][0]["scopeLogs"][0]["logRecords"].take();
    let logs = requests.lines().filter_map(|line| serde_json::from_value::<Vec<Value>>(logs(line.parse().ok()?)).ok());
    logs.flatten().map(|log| log["body"]["stringValue"].as_str().expect("text").to_owned()).collect()
}

/// Waits until lines contain the whole journal under its seals.
fn is_sealed(deployment: &Deployment, journal: &BTreeSet<String>, lines: impl Fn() -> Vec<String>) {
    let file = deployment.path("export.json");
    wait("all records and their seals", || {
        std::fs::write(&file, lines().join("\n")).expect("a file");
        let verified = deployment.run(&["audit", "verify", "--lines", text(&file), "--json"]);
        let report: Value = serde_json::from_slice(&verified.stdout).unwrap_or_default();
        verified.status.success() && report["sealed"].as_u64() > Some(journal.len() as u64)
    });
}

#[test]
#[ignore = "interop"]
fn the_opentelemetry_collector_gets_every_record_although_it_is_restarted() {
    let program = tool("otelcol");
    let (mut deployment, [address]) = (Deployment::start(binary(), 1), free_ports());
    let (config, file) = (deployment.path("otelcol.yaml"), deployment.path("logs.json"));
    let yaml = json!({
        "receivers": { "otlp": { "protocols": { "http": { "endpoint": address } } } },
        "exporters": { "file": { "path": file, "append": true } },
        "service": {
            "pipelines": { "logs": { "receivers": ["otlp"], "exporters": ["file"] } },
            "telemetry": { "metrics": { "level": "none" } },
        },
    });
    std::fs::write(&config, yaml.to_string()).expect("a file");
    let collector = || {
        let mut command = Command::new(&program);
        command.args(["--config", text(&config)]);
        command
    };
    let lines = || bodies(&std::fs::read_to_string(&file).unwrap_or_default());
    deployment.keep("collector", collector());
    add(&deployment, "otel", address, "protocol: otlp, format: ocsf");
    wait("the first records", || !lines().is_empty());
    deployment.stop("collector");
    let journal = work(&deployment);
    deployment.keep("collector", collector());
    is_sealed(&deployment, &journal, lines);
}

#[test]
#[ignore = "interop"]
fn elasticsearch_indexes_the_fields_of_every_kind_of_record() {
    let program = tool("elasticsearch");
    let (mut deployment, [address, transport]) = (Deployment::start(binary(), 1), free_ports());
    // It writes to its own directory, and does not run as root.
    let home = tempfile::tempdir().expect("a directory");
    let script = format!(
        "cp -r {}/root/. . && echo secret-1 | bin/elasticsearch-keystore add -xf bootstrap.password && \
         exec unshare --user --map-user=1000 --map-group=1000 bin/elasticsearch \
         -Ediscovery.type=single-node -Enetwork.host=127.0.0.1 -Ehttp.port={} -Etransport.port={} \
         -Expack.security.enabled=true -Ecluster.routing.allocation.disk.threshold_enabled=false",
        text(program.parent().expect("its directory")),
        address.port(),
        transport.port()
    );
    let mut command = Command::new("sh");
    command
        .args(["-c", &format!("export ES_JAVA_HOME=$(dirname $(dirname $(realpath $(command -v java)))); {script}")]);
    command.current_dir(home.path()).env("ES_JAVA_OPTS", "-Xms512m -Xmx512m -XX:TieredStopAtLevel=1");
    deployment.keep("elasticsearch", command);
    let ask = |path: &str, body: Value| -> Value {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "-u", "elastic:secret-1", "--json", &body.to_string()]);
        let answer = curl.arg(format!("http://{address}/{path}")).output().expect("curl");
        serde_json::from_slice(&answer.stdout).unwrap_or_default()
    };
    wait("Elasticsearch", || ask("_search", json!({}))["hits"].is_object());
    std::fs::write(deployment.path("password"), "secret-1").expect("a file");
    let journal = work(&deployment);
    for format in ["json", "ocsf", "lss"] {
        let fields = format!("protocol: elasticsearch, path: /{format}/_bulk, format: {format}");
        add(&deployment, format, address, &format!("{fields}, user: elastic, password: {{file: password}}"));
        deployment.ok(&["receiver", "test", format]);
    }
    let hits = |index: &str| -> Vec<Value> {
        let found = ask(&format!("{index}/_search"), json!({ "size": 1_000 }));
        serde_json::from_value(found["hits"]["hits"].clone()).unwrap_or_default()
    };
    for index in ["json", "ocsf"] {
        is_sealed(&deployment, &journal, || hits(index).iter().map(Value::to_string).collect());
    }
    let all = wait_for("the samples", || Some(hits("json,ocsf,lss")).filter(|all| all.len() > 3 * journal.len()));
    let unfit: Vec<_> = all.iter().filter(|hit| hit["_source"]["selvedge"].is_null()).collect();
    assert!(unfit.is_empty(), "{unfit:?}");
    deployment.kill("elasticsearch");
}
