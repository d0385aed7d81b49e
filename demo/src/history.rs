//! A made-up week for the console's charts.
//!
//! **Invariant:** every figure is marked as synthetic, and none gets into audit records or access reviews.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use selvedge_api::activity::Mark;
use selvedge_api::machines::{ConnectorList, WorkloadList};
use selvedge_broker_audit::totals::{self, Counts, DIR, SLOT_MS, Store, Tally};

use super::geography::Region;
use super::world::{ALLOWED, BILLING, DENIED, LEAVER, REMOTE, SUPPORT, TEMP, World};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Who uses what through which connector; the hour (UTC) of their noon; attempts in their busiest half hour; and the
/// usual set-up time in milliseconds.
const HABITS: [(&str, &str, &str, f64, f64, f64); 9] = [
    (ALLOWED, "crm", "frankfurt-1", 11.0, 60.0, 9.0),
    (ALLOWED, "chat", "frankfurt-1", 11.0, 25.0, 9.0),
    (ALLOWED, "office", "frankfurt-2", 11.0, 20.0, 14.0),
    (TEMP, "chat", "frankfurt-1", 12.0, 20.0, 10.0),
    (LEAVER, "crm", "virginia-1", 17.0, 35.0, 12.0),
    (SUPPORT, "office", "virginia-1", 17.0, 30.0, 12.0),
    (REMOTE, "chat", "frankfurt-2", 5.0, 12.0, 18.0),
    (BILLING, "ledger", "singapore-1", 2.0, 8.0, 16.0),
    (DENIED, "crm", "", 11.0, 3.0, 0.0),
];

/// Writes the week into the totals of one broker, which has to be stopped for that.
pub async fn add(world: &mut World) -> anyhow::Result<()> {
    let connectors: ConnectorList = serde_json::from_value(world.cli.json(&["connector", "list", "--json"]).await?)?;
    let workloads: WorkloadList = serde_json::from_value(world.cli.json(&["workload", "list", "--json"]).await?)?;
    let mut ids = BTreeMap::from([(String::new(), String::new())]);
    ids.extend(world.users.iter().map(|(name, id)| ((*name).to_owned(), format!("user/{id}"))));
    ids.extend(workloads.workloads.into_iter().map(|it| (it.name, format!("workload/{}", it.id))));
    ids.extend(connectors.connectors.into_iter().map(|it| (it.machine.name, it.machine.id)));
    let tally = week(&ids, SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64)?;
    let broker = world.broker(Region::Singapore);
    broker.process.kill().await?;
    let store = Store::open(&broker.dir.join(DIR))?;
    store.add(tally, &store.progress()?)?;
    drop(store);
    world.start_broker(Region::Singapore).await
}

/// Working days, with one outage of a connector and one mistake in a policy.
fn week(ids: &BTreeMap<String, String>, now_ms: u64) -> anyhow::Result<Tally> {
    let id = |name: &str| ids.get(name).with_context(|| format!("`{name}` not found"));
    let is_workday = |at_ms: u64| (at_ms / DAY_MS + 3) % 7 < 5;
    let workdays: Vec<u64> = (1..7).map(|ago| (now_ms / DAY_MS - ago) * DAY_MS).filter(|it| is_workday(*it)).collect();
    let outage = workdays[0] + 16 * HOUR_MS..workdays[0] + 17 * HOUR_MS;
    let mistake = workdays[2] + 9 * HOUR_MS..workdays[2] + 10 * HOUR_MS;
    let mut random = StdRng::seed_from_u64(1);
    let mut tally = Tally::default();
    for at_ms in (now_ms - 7 * DAY_MS..now_ms).step_by(SLOT_MS as usize) {
        for (who, application, connector, noon, peak, usual_ms) in HABITS {
            let hours = ((at_ms % DAY_MS) as f64 / HOUR_MS as f64 - noon + 36.0) % 24.0 - 12.0;
            let busy = (-hours * hours / 18.0).exp() * if is_workday(at_ms) || who == BILLING { 1.0 } else { 0.15 };
            let is_denied = who == DENIED || (who == TEMP && mistake.contains(&at_ms));
            let is_down = connector == "virginia-1" && outage.contains(&at_ms);
            let (connector, usual_ms) = if is_down { ("frankfurt-2", 60.0) } else { (connector, usual_ms) };
            let mut counts = Counts { synthetic: true, ..Counts::default() };
            for _ in 0..(peak * busy * random.random_range(0.6..1.4)).round() as u64 {
                if is_denied {
                    counts.denials += 1;
                } else if random.random_bool(if is_down { 0.15 } else { 0.0005 }) {
                    counts.failures += 1;
                } else {
                    let took_us = 1e3 * usual_ms * (0.8 + 1.5 * random.random::<f64>().powi(4));
                    counts.add(&Counts { sessions: 1, ..Counts::of_setup(took_us as u64) });
                }
            }
            tally.count(
                at_ms,
                [id(who)?, &totals::application(application), if is_denied { "" } else { id(connector)? }],
                &counts,
            );
        }
    }
    let mark = |at_ms, incident, text: &str, about: &str| Mark {
        at_ms,
        incident,
        text: format!("{text} (synthetic)"),
        about: vec![about.to_owned()],
    };
    tally.marks = vec![
        mark(mistake.start, false, "Policy sales-may-sell was changed", "Policy/sales-may-sell"),
        mark(mistake.end, false, "Policy sales-may-sell was rolled back", "Policy/sales-may-sell"),
        mark(outage.start, true, "Connector virginia-1 went offline", &format!("connector/{}", id("virginia-1")?)),
    ];
    Ok(tally)
}
