use serde_json::Value;

use super::*;

const STREAM: &str = "000000000000000a-0000000000000001";
/// A requester may write anything, even a record.
const REASON: &str = r#"Jörg’s "Q4", see {"id":"a-1/9","record":{"kind":"x"}}"#;

/// What a broker sends in either format: nine records, with a seal after every third.
fn sent(is_ocsf: bool) -> Vec<Value> {
    let line = |id: String, mut record: Value| match is_ocsf {
        false => {
            json!({ "id": id, "stream": STREAM, "seq": 1, "time_ms": 5, "prev": "", "hash": "", "record": record })
        }
        true => {
            let metadata = json!({ "uid": id, "event_code": record["kind"].take(), "product": { "name": "Selvedge" } });
            json!({ "category_uid": 0, "time": 5, "metadata": metadata, "unmapped": { "record": record } })
        }
    };
    let record = |seq: u64| {
        let record = json!({ "kind": "access.requested", "actor_name": format!("user{seq}"), "reason": REASON });
        line(format!("{STREAM}/{seq}"), record)
    };
    let sealed = |from: u64| {
        let upto = from + 2;
        let mut lines: Vec<Value> = (from..=upto).map(record).collect();
        let (stream, marks) = (STREAM.to_owned(), String::new());
        let seal = Seal { stream, from, upto, count: 0, digest: String::new(), marks, previous: None, time_ms: 5 };
        let seal = json!(seal.of_lines(&lines.iter().map(digest).collect::<Vec<_>>())).to_string();
        let signed = json!({ "kind": "seal", "seal": seal, "signer": "", "authority": "", "signature": "" });
        lines.push(line(format!("{STREAM}/{from}-{upto}"), signed));
        lines
    };
    [1, 4, 7].into_iter().flat_map(sealed).collect()
}

fn try_verify(export: impl AsRef<[u8]>) -> anyhow::Result<Report> {
    verify(export.as_ref(), &|signed| Ok(((serde_json::from_str(&signed.seal).unwrap(), true), None)), false)
}

fn problems(export: impl AsRef<[u8]>) -> Vec<(&'static str, Option<usize>)> {
    try_verify(export).unwrap().problems.iter().map(|problem| (problem.what, problem.line)).collect()
}

#[test]
fn only_the_record_of_a_lost_quorum_may_arrive_ahead_of_others() {
    let late = |object: &str| {
        let line = |seq: u64, record| json!({ "id": format!("{STREAM}/{seq}"), "stream": STREAM, "seq": seq, "record": record });
        let early = line(2, json!({ "kind": "availability.change", "object": object, "status": "down" }));
        let export = each(&[early.clone(), line(1, json!({ "kind": "session.open" })), early], Value::to_string);
        let report = verify(export.as_bytes(), &|_| unreachable!("there are no seals"), true).unwrap();
        report.problems.iter().filter(|problem| problem.what == "reordered").count()
    };
    assert_eq!([late("quorum"), late("broker")], [0, 1]);
}

fn each(lines: &[Value], wrap: impl Fn(&Value) -> String) -> String {
    lines.iter().map(|line| wrap(line) + "\n").collect()
}

fn cell(text: impl ToString) -> String {
    format!("\"{}\"", text.to_string().replace('"', "\"\""))
}

/// The path of a record's field in this line's format, and its value.
fn field(line: &Value, name: &str) -> (String, String) {
    let path = if line["record"].is_object() { format!("record.{name}") } else { format!("unmapped.record.{name}") };
    let value = line.pointer(&format!("/{}", path.replace('.', "/"))).and_then(Value::as_str);
    (path, value.unwrap_or_default().to_owned())
}

fn elastic(line: &Value) -> Value {
    json!({ "_id": "x", "_source": { "@timestamp": "2026-01-31", "message": line.to_string(), "selvedge": line } })
}

fn splunk_csv(lines: &[Value], delimiter: &str) -> String {
    let names = ["actor_name", "reason"];
    let header = ["_time".to_owned(), "_raw".to_owned()].into_iter().chain(names.map(|name| field(&lines[0], name).0));
    let row = |line: &Value| {
        [cell("2026-01-31"), cell(line), cell(field(line, names[0]).1), cell(field(line, names[1]).1)].join(delimiter)
    };
    header.collect::<Vec<_>>().join(delimiter) + "\n" + &each(lines, row)
}

fn exports(lines: &[Value]) -> Vec<String> {
    let pretty = |value: Value| serde_json::to_string_pretty(&value).unwrap();
    let all = |wrap: &dyn Fn(&Value) -> Value| lines.iter().map(wrap).collect::<Value>();
    let collected = |line: &Value| {
        let mut more = line.clone();
        more["host"] = json!({ "name": "collector" });
        more["event"] = json!({ "original": line.to_string() });
        if let Some(metadata) = more.get_mut("metadata") {
            metadata["logged_time"] = 7.into();
        }
        more.to_string()
    };
    let splunk = |line: &Value| {
        let (path, reason) = field(line, "reason");
        json!({ "preview": false, "result": { "id": line["id"], path: reason, "_raw": line.to_string() } }).to_string()
    };
    let otlp = all(&|line| json!({ "body": { "stringValue": line.to_string() } }));
    vec![
        each(lines, Value::to_string),
        each(lines, |line| format!("<110>1 - b1 selvedge - x [selvedge@32473 id=\"a/1\"] {{host}} {line} trailer}}")),
        lines.iter().map(|line| format!("99 <110>1 {line}")).collect(),
        each(lines, |line| json!(line.to_string()).to_string()),
        each(lines, |line| pretty(line.clone())),
        each(lines, collected),
        each(lines, splunk),
        each(lines, |line| json!({ "time": 5, "event": line }).to_string()),
        each(lines, |line| elastic(line).to_string()),
        each(lines, |line| json!({ "fields": { "message": [line.to_string()] } }).to_string()),
        json!(lines).to_string(),
        pretty(json!(lines)),
        pretty(json!({ "took": 3, "hits": { "total": { "value": 12 }, "hits": all(&elastic) } })),
        json!({ "fields": ["_raw"], "rows": all(&|line| json!([line.to_string()])) }).to_string(),
        json!({ "resourceLogs": [{ "scopeLogs": [{ "logRecords": otlp }] }] }).to_string(),
        json!({ "data": all(&|line| json!({ "id": "AQ/x", "attributes": { "attributes": line } })) }).to_string(),
        splunk_csv(lines, ","),
        splunk_csv(lines, "\t"),
        format!("sep=;\nAudit export;;;\n\n{}", splunk_csv(lines, ";")),
        each(lines, |line| cell(format!("<110>1 b1 {line}"))),
        each(lines, |line| format!("1,{}", cell(pretty(elastic(line))))),
    ]
}

fn encodings(text: &str) -> Vec<Vec<u8>> {
    let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    vec![
        text.into(),
        text.replace('\n', "\r").into(),
        text.chars().map(|c| if c == '’' { 0x92 } else { u8::try_from(c).unwrap() }).collect(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        marked.into(),
    ]
}

/// Calls `check` with every export of the lines, in every order and encoding.
fn in_every_export(lines: &[Value], check: impl Fn(&Report) -> bool) {
    let reversed: Vec<Value> = lines.iter().rev().cloned().collect();
    let mut shuffled = lines.to_vec();
    shuffled.sort_by_key(digest);
    for export in [lines, &reversed, &shuffled].into_iter().flat_map(exports) {
        for (encoding, bytes) in encodings(&export).into_iter().enumerate() {
            let report = try_verify(bytes).unwrap();
            assert!(check(&report), "encoding {encoding}, {} sealed, {:?}\n{export}", report.sealed, report.problems);
        }
    }
}

#[test]
fn untouched_records_are_intact_in_every_export_order_and_encoding() {
    for is_ocsf in [false, true] {
        in_every_export(&sent(is_ocsf), |report| report.problems.is_empty() && (report.sealed, report.lines) == (9, 9));
    }
}

#[test]
fn changed_and_removed_records_are_found_in_every_export_order_and_encoding() {
    for is_ocsf in [false, true] {
        let mut lines = sent(is_ocsf);
        lines[5] = lines[5].to_string().replace("user5", "nobody").parse().unwrap();
        lines.remove(9);
        in_every_export(&lines, |report| {
            let mut found: Vec<_> = report.problems.iter().map(|it| (it.what, &it.id[STREAM.len()..])).collect();
            found.sort_unstable();
            found == [("changed", "/5"), ("missing", "/7")]
        });
    }
}

#[test]
fn a_problem_has_the_line_of_its_record() {
    let lines = sent(false);
    let pretty = serde_json::to_string_pretty(&json!({ "hits": lines })).unwrap();
    for export in [pretty, splunk_csv(&lines, ","), splunk_csv(&lines, ",").replace('\n', "\r\n")] {
        let at = export.lines().position(|line| line.contains(&format!("{STREAM}/5"))).unwrap();
        let begins = if export.starts_with('{') { at } else { at + 1 };
        assert_eq!(problems(export.replace("user5", "nobody")), [("changed", Some(begins))]);
    }
}

#[test]
fn only_fields_that_brokers_never_send_may_be_added_and_they_are_named() {
    let with = |is_ocsf, parent: &str, name: &str| {
        let mut lines = sent(is_ocsf);
        lines[1].pointer_mut(parent).unwrap()[name] = "x".into();
        each(&lines, Value::to_string)
    };
    assert_eq!(Vec::from_iter(try_verify(with(false, "", "host")).unwrap().added), ["host"]);
    assert_eq!(Vec::from_iter(try_verify(with(true, "/metadata", "labels")).unwrap().added), ["metadata.labels"]);
    for (is_ocsf, parent, name) in [
        (false, "/record", "approved"),
        (false, "", "record.actor_name"),
        (true, "", "disposition"),
        (true, "/unmapped", "host"),
        (true, "/metadata", "correlation_uid"),
    ] {
        assert_eq!(problems(with(is_ocsf, parent, name)), [("changed", Some(2))], "{name}");
    }
}

#[test]
fn an_original_does_not_vouch_for_a_changed_copy_beside_it() {
    let lines = sent(false);
    let plain = each(&lines, Value::to_string);
    let documents = each(&lines, |line| elastic(line).to_string());
    let beside = |line: &Value| {
        let mut changed: Value = line.to_string().replace("user2", "nobody").parse().unwrap();
        changed["message"] = line.to_string().into();
        changed.to_string()
    };
    let hidden = |line: &Value| {
        let changed = line.to_string().replace("user2", "nobody");
        json!({ "_raw": changed, "a": line, "b": { "id": "test/1", "record": { "t": changed } } }).to_string()
    };
    for (export, line) in [
        (plain.replace(r#""actor_name":"user2""#, r#""actor_name":"nobody","actor_name":"user2""#), 2),
        (plain.replacen(r#""record":"#, r#""record":{"kind":"other"},"record":"#, 1), 1),
        (documents.replace(r#":"user2""#, r#":"nobody""#), 2),
        (splunk_csv(&lines, ",").replace(r#","user2","#, r#","nobody","#), 3),
        (each(&lines, beside), 2),
        (each(&lines, hidden), 2),
        (documents.replace(r#""actor_name":"user2""#, r#""actor_name":"user2","host":"ledger""#), 2),
    ] {
        let mut found = problems(&export);
        found.dedup();
        assert_eq!(found, [("changed", Some(line))], "{export}");
    }
}

#[test]
fn a_record_cannot_pass_as_a_seal_or_hide_behind_an_odd_id() {
    let lines = sent(false);
    let mut disguised = lines[3].clone();
    disguised["record"]["kind"] = "session.open".into();
    for extra in [disguised, json!({ "id": format!("{STREAM}/2b"), "record": {} })] {
        assert_eq!(problems(each(&[&lines[..], &[extra]].concat(), Value::to_string)), [("foreign", Some(13))]);
    }
}

#[test]
fn only_the_first_seal_of_an_export_may_lack_its_first_records() {
    let mut lines = sent(false).split_off(1);
    assert_eq!(problems(each(&lines, Value::to_string)), []);
    lines.remove(3);
    assert_eq!(problems(each(&lines, Value::to_string)), [("missing", None)]);
}

#[test]
fn a_line_that_was_cut_off_and_sent_again_is_counted_but_is_no_problem() {
    let whole = each(&sent(false), Value::to_string);
    let report = try_verify(format!("{}\n{whole}", &whole[..70])).unwrap();
    assert_eq!((report.problems, report.sealed, report.ignored), (Vec::new(), 9, 1));
}

#[test]
fn an_export_that_cannot_be_checked_is_refused_with_the_cause() {
    let error = |export: &[u8]| try_verify(export).err().unwrap().to_string();
    assert!(error(b"\x1f\x8b\x08\x00").contains("gunzip"));
    let without_lines = each(&sent(false), |line| json!({ "_source": { "selvedge": line } }).to_string());
    assert!(error(without_lines.as_bytes()).ends_with("export the field `message` too"));
}

#[test]
fn a_resent_record_is_valid_only_with_its_own_seal() {
    let lines = sent(false);
    let seal = |from: u64, upto: u64, of: &[usize]| {
        let mut line = lines[3].clone();
        let original: Seal = serde_json::from_str(line["record"]["seal"].as_str().unwrap()).unwrap();
        let digests: Vec<_> = of.iter().map(|at| digest(&lines[*at])).collect();
        let seal = Seal { from, upto, ..original }.of_lines(&digests);
        line["id"] = format!("{STREAM}/{from}-{upto}").into();
        line["record"]["seal"] = json!(seal).to_string().into();
        line
    };
    let export = [lines[0].clone(), lines[2].clone(), seal(1, 3, &[0, 2]), lines[1].clone(), seal(2, 2, &[1])];
    assert!(problems(each(&export, Value::to_string)).is_empty());
    assert_eq!(problems(each(&export[..4], Value::to_string)), [("foreign", Some(4))]);
}
