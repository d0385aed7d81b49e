//! What happened when: faults, leadership, and what each user would have noticed.

use serde::{Deserialize, Serialize};

use crate::judge;
use crate::observed::{Asked, Ending, Injected, Observed, PAUSE_MS_MIN, seconds};
use crate::plan::{Action, Degradation, Deployment, Kind};

/// A request that takes this much longer than usual is slow.
const SLOW_MS: u64 = 1_000;
/// Spans of one kind that are closer than this are joined.
const JOIN_MS: u64 = 700;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Lane {
    pub(super) group: String,
    pub(super) name: String,
    pub(super) summary: String,
    pub(super) spans: Vec<Span>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Span {
    /// `fault`, `leads`, `waits`, `fails` or `finding`.
    pub(super) kind: String,
    pub(super) begin_ms: u64,
    pub(super) end_ms: u64,
    pub(super) text: String,
}

/// A fault, in words.
pub(crate) fn describe(deployment: &Deployment, fault: &Injected) -> String {
    let hit = deployment.names(&fault.hit);
    let from = if (&fault.hit | &fault.from).len() == deployment.machines.len() {
        "all others".to_owned()
    } else {
        deployment.names(&fault.from)
    };
    match fault.action {
        Action::Cut(Some(every)) => format!("partition {hit} from {from}, every {}", seconds(every.as_millis() as u64)),
        Action::Degrade(degradation) if degradation.is_one_way => {
            format!("{} from {hit} to {from}", effects(degradation))
        }
        Action::Degrade(degradation) => format!("{} between {hit} and {from}", effects(degradation)),
        Action::FreezeApp => format!("freeze the applications of {hit}"),
        Action::DegradeApp(mtu) => format!("drop packets over {mtu} bytes from {hit} to its applications"),
        Action::Apply(bytes) => format!("apply {} KB of policies", bytes / 1_000),
        Action::SlowDisk(delay) => format!("add {} ms to each sync of {hit}", delay.as_millis()),
        Action::Block => format!("block connections from {hit} to {from}"),
        Action::Mute => format!("drop packets from {hit} to {from}"),
        Action::Cut(None) => format!("partition {hit} from {from}"),
        Action::RotateCa => "rotate the CA".to_owned(),
        Action::FillDisk => format!("fill the disk of {hit}"),
        Action::StallDisk => format!("stall the disk of {hit}"),
        action => format!("{} {hit}", action.key().replace('_', " ")),
    }
}

fn effects(Degradation { loss_percent, delay, round_trip, bits_per_s, mtu, .. }: Degradation) -> String {
    let effects = [
        (loss_percent > 0).then(|| format!("drop {loss_percent} % of packets")),
        mtu.map(|mtu| format!("drop packets over {mtu} bytes")),
        bits_per_s.map(|bits_per_s| format!("limit bandwidth to {} kbit/s", bits_per_s / 1_000)),
        (!round_trip.is_zero()).then(|| format!("raise the round trip to {} ms", round_trip.as_millis())),
        (!delay.is_zero()).then(|| format!("add {} ms", delay.as_millis())),
    ];
    effects.into_iter().flatten().collect::<Vec<_>>().join(" and ")
}

pub(super) fn lanes(deployment: &Deployment, observed: &Observed) -> Vec<Lane> {
    let mut lanes = Vec::new();
    let mut add = |group: &str, name: String, summary: Option<String>, spans: Vec<Span>| {
        let spans = joined(spans);
        lanes.push(Lane { group: group.to_owned(), name, summary: summary.unwrap_or_else(|| noticed(&spans)), spans });
    };
    for fault in &observed.faults {
        let (Ok(proof) | Err(proof)) = fault.proof.clone();
        add("Faults", describe(deployment, fault), Some(proof), vec![span("fault", fault.begin_ms, fault.end_ms, "")]);
    }
    for broker in deployment.of_kind(Kind::Broker) {
        let samples = || observed.statuses.iter().filter(|sample| sample.broker == broker);
        let leads = samples().filter(|it| it.leads).map(|it| span("leads", it.at_ms, it.at_ms + 200, "leads"));
        let held = samples().filter(|it| !it.has_lease).map(|it| span("waits", it.at_ms, it.at_ms + 200, "no lease"));
        let exits = observed
            .exits
            .iter()
            .filter(|(_, it, _)| *it == broker)
            .map(|(at_ms, ..)| span("fails", *at_ms, at_ms + 1_000, "exited"));
        let spans: Vec<Span> = leads.chain(held).chain(exits).collect();
        add("Brokers", deployment.name(broker).to_owned(), Some(totals(&joined(spans.clone())).join(", ")), spans);
    }
    let findings = observed.health.iter().zip(observed.health.iter().skip(1)).filter_map(|(health, next)| {
        let text = match &health.findings {
            Ok(findings) => {
                observed.news(findings).map(|it| it.message.clone()).reduce(|all, one| format!("{all}; {one}"))?
            }
            Err(_) => "no response".to_owned(),
        };
        Some(span("finding", health.end_ms, next.end_ms, &text))
    });
    let findings: Vec<Span> = findings.filter(|it| it.begin_ms >= observed.first_fault_ms()).collect();
    add(
        "Brokers",
        "selvedge health".to_owned(),
        Some(findings.first().map_or("no finding".to_owned(), |it| it.text.clone())),
        findings,
    );
    for what in judge::asked(deployment) {
        let (group, name) = match what {
            Asked::Session(laptop, application) => (
                format!("User on {}", deployment.name(laptop)),
                format!("new sessions to {}", deployment.applications[application].host),
            ),
            _ => ("Directory".to_owned(), judge::label(deployment, what)),
        };
        if let Asked::Session(laptop, application) = what {
            add(
                &group,
                format!("open session to {}", deployment.applications[application].host),
                None,
                long_sessions(deployment, observed, laptop, application),
            );
        }
        let (slow_ms, first_ms) = (judge::usual_ms(observed, what) + SLOW_MS, observed.first_fault_ms());
        let spans = observed.requests.iter().filter(|it| it.what == what && it.end_ms >= first_ms).filter_map(|it| {
            match it.outcome {
                Ok(()) => (it.end_ms - it.begin_ms > slow_ms).then(|| span("waits", it.begin_ms, it.end_ms, "slow")),
                Err(_) => Some(span("fails", it.begin_ms, it.end_ms.max(it.begin_ms + 200), "failed")),
            }
        });
        add(&group, name, None, spans.collect());
    }
    for it in observed.revocations.iter().filter(|it| it.asked_ms >= observed.first_fault_ms()) {
        let summary = format!("enforced after {}", seconds(it.enforced_ms - it.asked_ms));
        add(
            "Revocations",
            format!("offboarded user on {}", deployment.name(it.laptop)),
            Some(summary),
            vec![span("waits", it.asked_ms, it.enforced_ms, "")],
        );
    }
    lanes
}

fn long_sessions(deployment: &Deployment, observed: &Observed, laptop: usize, application: usize) -> Vec<Span> {
    let own = observed.sessions.iter().filter(|it| {
        (it.laptop, it.application, it.is_leaver) == (laptop, application, false) && it.at_laptop.frames > 0
    });
    let own: Vec<_> = own.collect();
    let mut spans = Vec::new();
    for (nth, session) in own.iter().enumerate() {
        let pauses =
            session.at_laptop.silences(observed.end_ms).filter(|(begin_ms, end_ms)| end_ms - begin_ms >= PAUSE_MS_MIN);
        spans.extend(pauses.map(|(begin_ms, end_ms)| span("waits", begin_ms, end_ms, "paused")));
        if let Some((at_ms, Ending::Reset | Ending::Closed)) = session.at_laptop.ending {
            let back_ms = own.get(nth + 1).map_or(observed.end_ms, |next| next.at_laptop.first_ms);
            spans.push(span(
                "fails",
                at_ms,
                back_ms,
                &format!("dropped on {}, and offline", judge::paths(deployment, session)),
            ));
        }
    }
    spans
}

fn span(kind: &str, begin_ms: u64, end_ms: u64, text: &str) -> Span {
    Span { kind: kind.to_owned(), begin_ms, end_ms: end_ms.max(begin_ms), text: text.to_owned() }
}

fn joined(mut spans: Vec<Span>) -> Vec<Span> {
    // Failures come last, so that they are drawn on top.
    spans.sort_by(|one, other| (&other.kind, one.begin_ms).cmp(&(&one.kind, other.begin_ms)));
    spans.dedup_by(|next, kept| {
        let is_same = (&next.kind, &next.text) == (&kept.kind, &kept.text) && next.begin_ms <= kept.end_ms + JOIN_MS;
        kept.end_ms = if is_same { kept.end_ms.max(next.end_ms) } else { kept.end_ms };
        is_same
    });
    spans
}

fn totals(spans: &[Span]) -> Vec<String> {
    let total = |same: &[Span]| {
        format!("{} for {}", same[0].text, seconds(same.iter().map(|it| it.end_ms - it.begin_ms).sum()))
    };
    spans.chunk_by(|one, next| one.text == next.text).map(total).collect()
}

fn noticed(spans: &[Span]) -> String {
    if spans.is_empty() { "nothing".to_owned() } else { totals(spans).join("; ") }
}
