//! `selvedge audit verify`: checks every byte of the journals in a directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use selvedge_broker::audit::{JournalGap, Record, open_gap};

use selvedge_storage::audit;
use serde_json::{Value, json};

use crate::{NO, output};

/// The audit directory of the broker that is installed on this machine.
pub fn installed_journal() -> anyhow::Result<PathBuf> {
    let file = &crate::install::container::locate_config(Path::new(crate::install::BROKER_CONFIG));
    anyhow::ensure!(file.exists(), "no broker is installed here: name a directory, a signed review, or `--lines FILE`");
    crate::hint::check_access(file)?;
    Ok(selvedge_broker::config::Config::load(file)?.data_dir.join("audit"))
}

pub(crate) async fn run(dir: PathBuf) -> anyhow::Result<ExitCode> {
    crate::hint::check_access(&dir)?;
    anyhow::ensure!(dir.is_dir(), "`{}` is not a directory", dir.display());
    let inside = dir.join("audit");
    if audit::streams(&dir)?.is_empty() && inside.is_dir() {
        anyhow::bail!("`{}` is a data directory: verify `{}`", dir.display(), inside.display());
    }
    let (report, gaps) = tokio::task::spawn_blocking(move || verify(&dir)).await??;
    let whole = report.broken.is_empty();
    if output::is_json() {
        let stream = |stream: &audit::StreamReport| {
            json!({
                "stream": stream.stream.to_string(), "first_seq": stream.first_seq, "records": stream.records,
                "segments": stream.segments, "head": hex::encode(stream.head),
            })
        };
        let broken = |place: &audit::Broken| {
            json!({
                "stream": place.stream, "segment": place.segment, "offset": place.offset, "seq": place.seq,
                "why": place.why,
            })
        };
        let streams: Vec<Value> = report.streams.iter().map(stream).collect();
        let broken: Vec<Value> = report.broken.iter().map(|place| broken(place)).collect();
        output::json(&json!({
        "ok": whole, "records": report.records(), "streams": streams, "broken": broken, "gaps": gaps,
        }))?;
    } else {
        let row = |stream: &audit::StreamReport| {
            let (first, last) = (stream.first_seq, stream.first_seq + stream.records);
            let numbers = if stream.records == 0 { "-".to_owned() } else { format!("{first} to {}", last - 1) };
            let cells = [stream.stream.to_string(), stream.records.to_string(), numbers, stream.segments.to_string()];
            [&cells[..], &[hex::encode(stream.head)]].concat()
        };
        output::table(&["stream", "records", "numbers", "segments", "head"], report.streams.iter().map(row))?;
        for place in &report.broken {
            output::line(format_args!(
                "\ndamaged\n  stream   {}\n  segment  {}\n  offset   {}\n  record   {}\n  why      {}",
                output::clean(&place.stream),
                output::clean(&place.segment),
                place.offset,
                place.seq,
                place.why
            ))?;
        }
        let all = if whole { format!("all {}", report.records()) } else { format!("the other {}", report.records()) };
        let but = if gaps.is_empty() { "" } else { ", but the journal has gaps:" };
        output::line(format_args!("\n{all} records are intact{but}"))?;
        for JournalGap { since_ms, until_ms, lost, refused, error } in gaps {
            let until = if until_ms == 0 { "now".to_owned() } else { output::moment(until_ms) };
            output::line(output::clean(&format!(
                "  {} to {until}: {lost} records lost, {refused} requests refused ({error})",
                output::moment(since_ms)
            )))?;
        }
    }
    Ok(if whole { ExitCode::SUCCESS } else { ExitCode::from(NO) })
}

/// Also returns the times in which the journal could not be written.
fn verify(dir: &Path) -> anyhow::Result<(audit::Report, Vec<JournalGap>)> {
    let mut gaps = BTreeMap::new();
    let report = audit::verify_each(dir, &mut |record| {
        if String::from_utf8_lossy(record.body()).contains(r#""kind":"journal.gap""#)
            && let Ok(Record::JournalGap(gap)) = serde_json::from_slice(record.body())
        {
            gaps.insert((record.stream, record.seq), gap);
        }
    })?;
    Ok((report, gaps.into_values().chain(open_gap(&dir.canonicalize()?)).collect()))
}
