//! Backing up and restoring a large directory. `SELVEDGE_BACKUP_USERS` sets the number of users.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use selvedge_e2e::{DEADLINE, Deployment, Process, binary, text, wait_for};
use serde_json::{Value, json};

const USERS_DEFAULT: usize = 100_000;
/// Each directory is rate limited, with bursts of this size.
const USERS_PER_DIRECTORY: usize = 5_000;
/// More would overload the broker, which then spends its time on shedding them.
const IN_FLIGHT: usize = 16;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
const RESTORE_DEADLINE: Duration = Duration::from_secs(300);

#[test]
#[ignore = "interop"]
fn a_large_directory_is_backed_up_without_a_lost_lease_and_restored_completely() {
    let count = std::env::var("SELVEDGE_BACKUP_USERS").map_or(USERS_DEFAULT, |count| count.parse().expect("a number"));
    let mut deployment = Deployment::start(binary(), 1);
    deployment.ok(&["backup", "init", "--recovery-key-out", text(&deployment.path("recovery.key"))]);
    let names: BTreeSet<String> = (0..count).map(|number| format!("user{number}@test.example")).collect();
    let begun = Instant::now();
    tokio::runtime::Runtime::new().expect("a runtime").block_on(create_users(
        format!("https://{}/scim/v2/Users", deployment.brokers[0].web),
        (0..count.div_ceil(USERS_PER_DIRECTORY)).map(|number| deployment.directory(&format!("d{number}"))).collect(),
        &names,
    ));
    report(&deployment, &format!("creating {count} users"), begun);

    let logged = deployment.log_of(0).len();
    let begun = Instant::now();
    let made = deployment.json(&["backup", "create", "--json"]);
    let file = &made["backups"][0];
    report(&deployment, &format!("a backup of {} bytes", file["bytes"]), begun);
    assert_eq!(deployment.get("cluster")["lease_open"], true);
    // Even a lease that expired unnoticed is logged when it is regained.
    let log = deployment.log_of(0).split_off(logged);
    assert!(log.contains("wrote a backup") && !log.contains("freshness lease"), "{log}");

    deployment.kill_broker(0);
    fs::rename(file["location"].as_str().expect("a path"), deployment.path("large.backup")).expect("the file is moved");
    fs::remove_dir_all(deployment.path("b1")).expect("the directory is removed");
    let token = measure_restore(&deployment);
    deployment.env.push(("SELVEDGE_TOKEN".to_owned(), token));
    let begun = Instant::now();
    deployment.start_broker(0);
    report(&deployment, "the first start, with the wait for old leases", begun);
    let restored = user_names(&deployment);
    assert_eq!(restored.symmetric_difference(&names).next(), None, "{} of {count} users", restored.len());
}

async fn create_users(url: String, tokens: Vec<String>, names: &BTreeSet<String>) {
    let builder = reqwest::Client::builder().no_proxy().tls_danger_accept_invalid_certs(true);
    let client = builder.timeout(DEADLINE).build().expect("an HTTP client");
    let requests = names.iter().zip(tokens.iter().cycle()).map(|(name, token)| {
        let user = json!({"schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"], "userName": name, "active": true});
        client.post(&url).bearer_auth(token).json(&user)
    });
    futures::stream::iter(requests).for_each_concurrent(IN_FLIGHT, create).await;
}

/// Sends a request, and again while the broker is busy.
async fn create(request: reqwest::RequestBuilder) {
    let begun = Instant::now();
    loop {
        let response = request.try_clone().expect("the body is in memory").send().await.expect("a response");
        let status = response.status().as_u16();
        let body = response.text().await.expect("a body");
        match status {
            // An attempt that timed out may have succeeded.
            201 | 409 => return,
            429 | 503 | 504 if begun.elapsed() < DEADLINE => tokio::time::sleep(RETRY_PAUSE).await,
            _ => panic!("{status}: {body}"),
        }
    }
}

/// Restores the backup, prints what that took, and returns the new owner's token.
fn measure_restore(deployment: &Deployment) -> String {
    let [config, backup, key, output] =
        ["b1.toml", "large.backup", "recovery.key", "restored.json"].map(|name| deployment.path(name));
    let mut command = deployment.command(&["cluster", "restore", "--config", text(&config), "--json"]);
    command.args(["--from", text(&backup), "--recovery-key", text(&key)]);
    let begun = Instant::now();
    let mut process = Process::spawn(command.stdout(File::create(&output).expect("a file")));
    let mut peak_mib = 0;
    while let Some(so_far_mib) = peak_memory_mib(process.id()) {
        peak_mib = so_far_mib;
        assert!(begun.elapsed() < RESTORE_DEADLINE, "the restore hangs");
        std::thread::sleep(SAMPLE_INTERVAL);
    }
    assert!(process.wait_ended().success());
    println!("the restore: {:.1?}, peak memory {peak_mib} MiB", begun.elapsed());
    let restored: Value = serde_json::from_slice(&fs::read(output).expect("the output")).expect("JSON");
    restored["token"].as_str().expect("a token").to_owned()
}

fn user_names(deployment: &Deployment) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut path = "users?limit=1000".to_owned();
    loop {
        let page = wait_for("a page of users", || deployment.get_from(0, &path));
        let users = page["users"].as_array().expect("a list");
        names.extend(users.iter().map(|user| user["user_name"].as_str().expect("a name").to_owned()));
        let Some(next) = page["next"].as_str() else { return names };
        path = format!("users?limit=1000&after={next}");
    }
}

fn report(deployment: &Deployment, step: &str, begun: Instant) {
    let peak_mib = peak_memory_mib(deployment.broker_pid(0)).expect("the broker runs");
    println!("{step}: {:.1?}, the broker's peak memory so far {peak_mib} MiB", begun.elapsed());
}

/// Returns `None` once the process has ended.
fn peak_memory_mib(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let field = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    field.split_whitespace().next()?.parse::<u64>().ok().map(|kib| kib / 1024)
}
