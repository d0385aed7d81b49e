//! Compares the delivery of audit records with rsyslog. Both drain a backlog from disk to the same receiver over TCP; the
//! lines are the same.

mod rsyslog;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::ensure;
use selvedge_benches::audit::{Changes, Sink};
use selvedge_benches::machine;
use selvedge_benches::machine::median;
use selvedge_e2e::{Deployment, free_ports, wait, wait_for};

use rsyslog::Rsyslog;

/// How long records accumulate before each run.
const AWAY: Duration = Duration::from_secs(15);
const IN_FLIGHT: usize = 128;

fn main() -> anyhow::Result<()> {
    let bin = selvedge_benches::binary()?;
    let pairs = selvedge_benches::pairs()?;
    let rsyslogd = rsyslog::program()?;
    println!("machine: {}; selvedge {}; {}", machine::description(), env!("CARGO_PKG_VERSION"), rsyslogd.version);
    let deployment = Deployment::start(&bin, 1);
    let broker = deployment.broker_pid(0);
    let [address] = free_ports();
    let applied = deployment.apply(&format!("kind: Receiver\nname: siem\naddress: {address}\nformat: json\n"));
    ensure!(applied.status.success(), "the receiver was refused: {}", String::from_utf8_lossy(&applied.stderr));
    let load = Changes::new(&deployment, IN_FLIGHT)?;
    let web = deployment.brokers[0].web;
    let mut received = Vec::new();
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for pair in 1..=pairs {
        load.run(web, || std::thread::sleep(AWAY))?;
        let own = Sink::open(address)?.drained(broker)?;
        let other = Rsyslog::start(&rsyslogd)?.drained(&own.lines)?;
        // rsyslog adds a line of its own when it starts.
        ensure!(other.lines.len() >= own.lines.len(), "rsyslog lost lines: it forwarded {}", other.lines.len());
        println!("pair {pair}: broker {own}, rsyslog {other}");
        ours.push(own.per_cpu_second());
        theirs.push(other.per_cpu_second());
        received.extend(own.lines);
    }
    let ratio = median(&ours) / median(&theirs);
    println!("medians of {pairs}: broker {:.0}, rsyslog {:.0} lines per CPU second", median(&ours), median(&theirs));

    let mut drain = Vec::new();
    for run in 1..=pairs {
        let (arrival, own) = load.run(web, || {
            let before = load.acknowledged();
            std::thread::sleep(AWAY);
            let arrived = load.acknowledged() - before;
            // The load continues until the receiver has caught up with it.
            let own = Sink::open(address)?.caught_up(broker, || load.acknowledged() - before)?;
            anyhow::Ok((arrived as f64 / AWAY.as_secs_f64(), own))
        })??;
        println!("run {run}: {arrival:.0} changes/s arrive, {:.0} are delivered under the same load", own.rate);
        drain.push(own.rate / arrival);
        received.extend(own.lines);
    }
    let sink = Sink::open(address)?;
    // A broker refuses to scan its journal until it has recovered from the load.
    let shown =
        wait_for("the journal", || Some(deployment.run(&["audit", "show", "--json"])).filter(|it| it.status.success()));
    let journal: Vec<Kept> =
        String::from_utf8(shown.stdout)?.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    wait("the last records", || sink.is_quiet());
    received.extend(sink.close());
    let received = ids(received.iter().map(String::as_str));
    let lost = journal.iter().filter(|record| !received.contains_key(&record.id)).count();
    let duplicate = received.values().filter(|texts| texts.len() > 1).count();
    println!("{} records in the journal", journal.len());
    println!(
        "RESULT audit export_ratio_rsyslog={ratio:.2} drain_ratio={:.2} lost={lost} dup_after_dedupe={duplicate}",
        median(&drain)
    );
    Ok(())
}

/// A record in the journal.
#[derive(serde::Deserialize)]
struct Kept {
    id: String,
}

/// The distinct texts of each received record, by its ID.
fn ids<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeMap<String, BTreeSet<&'a str>> {
    let mut found: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for line in lines.filter(|line| !line.contains("\"kind\":\"seal\"")) {
        if let Some((id, _)) = line.split_once("\"id\":\"").and_then(|(_, rest)| rest.split_once('"')) {
            found.entry(id.to_owned()).or_default().insert(line);
        }
    }
    found
}
