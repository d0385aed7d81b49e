//! Collects the revocations made after a state was saved, from whatever is left: data directories, event lines, audit
//! records.

use std::fs::File;
use std::io::BufRead as _;
use std::path::Path;

use selvedge_cluster::restore::read_directory;
use selvedge_domain::State;
use selvedge_domain::evidence::Evidence;
use serde_json::Value;

use super::Error;

/// Maximum size of a line in bytes; no event or record is longer.
const LINE_BYTES_MAX: usize = 16 << 20;

/// Adds what a data directory or a file knows beyond a state.
pub(super) fn read(path: &Path, state: &State, evidence: &mut Evidence) -> Result<(), Error> {
    if path.is_dir() {
        return Ok(read_directory(path, state, evidence)?);
    }
    let failed = |source| Error::file(path, source);
    let mut lines = File::open(path).and_then(selvedge_proto::text_file::stream).map_err(failed)?;
    let (mut line, mut number, mut known) = (Vec::new(), 0_usize, 0_usize);
    loop {
        line.clear();
        number += 1;
        if std::io::Read::take(&mut lines, LINE_BYTES_MAX as u64).read_until(b'\n', &mut line).map_err(failed)? == 0 {
            break;
        }
        // A record received by syslog has a header before its object.
        let object = line.iter().position(|byte| *byte == b'{').and_then(|at| serde_json::from_slice(&line[at..]).ok());
        let object: Value = match object {
            Some(object) => object,
            None if line.trim_ascii().is_empty() => continue,
            None => {
                return Err(Error::Damaged(
                    path.to_owned(),
                    format!("line {number} is neither an event nor an audit record"),
                ));
            }
        };
        let unreadable = |error| Error::Damaged(path.to_owned(), format!("cannot read line {number}: {error}"));
        known += usize::from(evidence.read_line(state, &object).map_err(unreadable)?);
    }
    if known == 0 {
        return Err(Error::Damaged(path.to_owned(), "no events or audit records found".to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use selvedge_domain::audit::lost;
    use selvedge_domain::command::{Disabled, Subject};
    use selvedge_domain::decide::Beyond;
    use selvedge_domain::rows::{Connector, Device, Group, Row, User};
    use selvedge_domain::state::Meta;
    use selvedge_domain::{Id, RowChange};

    use super::*;

    fn stored<R: Row>(row: &R) -> RowChange {
        RowChange { table: R::TABLE as u8, key: row.key(), value: Some(row.encode_to_vec().into()) }
    }

    /// At position 1-100: two devices of the same name, a connector, a group of two users.
    fn state() -> State {
        let id = |seq| Some(Id::new(1, seq));
        let device = |seq| Device { id: id(seq), name: "phone".into(), generation: 1, ..Device::default() };
        let user = |seq, number, name: &str| User {
            id: id(seq),
            number,
            user_name: name.into(),
            active: true,
            groups: vec![9],
            generation: 1,
            ..User::default()
        };
        let rows = [
            stored(&device(10)),
            stored(&device(11)),
            stored(&Connector { id: id(12), name: "fra".into(), generation: 1, ..Connector::default() }),
            stored(&Group { id: id(13), number: 9, display_name: "sales".into(), ..Group::default() }),
            stored(&user(14, 1, "ann")),
            stored(&user(15, 2, "bob")),
        ];
        State::load(Meta { position: id(100), ..Meta::default() }, rows).expect("a state")
    }

    fn merged(lines: &str) -> Result<Beyond, Error> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), lines).expect("writes");
        let mut evidence = Evidence::default();
        read(file.path(), &state(), &mut evidence).map(|()| evidence.compare(&state()))
    }

    #[test]
    fn only_events_after_the_state_revoke() {
        let beyond = merged(
            r#"{"id":"1-99","event":"device.put","row":{"id":"1-10","revoked":true,"generation":2}}
{"id":"1-101","event":"connector.put","row":{"id":"1-12","revoked":true,"generation":2}}
{"id":"1-102","event":"device.put","row":{"id":"1-11","revoked":false,"generation":2}}
{"id":"1-103","event":"user.put","row":{"id":"1-14","active":false,"generation":2}}
{"id":"1-104","event":"deleted","row":{"table":"user","id":"1-15","name":"bob"}}
{"id":"1-105","event":"members.changed","row":{"group":"1-13","added":[],"removed":[2,77]}}
{"id":"1-106","event":"device.put","row":{"id":"1-10","revoked":false,"generation":1}}
{"id":"1-107","event":"device.put","row":{"id":"1-10","disabled":true,"revoked":false,"generation":1}}
{"id":"1-108","event":"user.put","row":{"id":"1-15","active":true,"disabled":true,"generation":2}}
{"bookmark":"1-108","state_hash":"00","journal_hash":"00"}
"#,
        )
        .expect("events");
        assert_eq!(beyond.revoked, [Subject::Connector(Id::new(1, 12)), Subject::Device(Id::new(1, 11))]);
        assert_eq!(beyond.disabled, [Id::new(1, 14), Id::new(1, 15)]);
        assert_eq!(beyond.barred, [Disabled::Device(Id::new(1, 10)), Disabled::User(Id::new(1, 15))]);
        assert_eq!(beyond.left, [(Id::new(1, 13), vec![Id::new(1, 15)])]);
    }

    #[test]
    fn audit_records_are_read_as_stored_and_as_received_by_syslog() {
        let record = |action: &str, target: &str, outcome: &str, position: &str| {
            let actor = if action.starts_with("user.") { "directory/1-3" } else { "token/1-2" };
            format!(
                r#"{{"kind":"admin.change","actor":"{actor}","actor_name":"","action":"{action}","target":"{target}","outcome":"{outcome}","position":{position},"source":""}}"#
            )
        };
        let syslog = |record: &str| {
            format!(
                r#"<110>1 2026-03-01T00:00:00Z b1 selvedge - admin.change [selvedge@1 id="a/1"] {{"id":"a/1","seq":1,"record":{record}}}"#
            )
        };
        let lines = [
            record("revoke", "connector/fra", "done", "\"1-101\""),
            syslog(&record("revoke", "device/phone", "done", "\"1-102\"")),
            record("user.disable", "user/1-14", "done", "\"1-103\""),
            record("user.delete", "user/1-15", "done", "\"1-104\""),
            record("device.disable", "device/1-10", "done", "\"1-105\""),
            record("user.disable", "user/1-15", "done", "\"1-106\"").replace("directory/1-3", "token/1-2"),
            record("revoke", "device/1-77", "forbidden", "null"),
            record("revoke", "device/1-78", "done", "\"1-98\""),
            r#"{"kind":"session.close","session":"00"}"#.to_owned(),
        ];
        let beyond = merged(&lines.join("\n")).expect("records");
        let subjects =
            [Subject::Connector(Id::new(1, 12)), Subject::Device(Id::new(1, 10)), Subject::Device(Id::new(1, 11))];
        assert_eq!(beyond.revoked, subjects, "everything with the same name is revoked");
        assert_eq!(beyond.disabled, [Id::new(1, 14), Id::new(1, 15)]);
        assert_eq!(beyond.barred, [Disabled::Device(Id::new(1, 10)), Disabled::User(Id::new(1, 15))]);
    }

    #[test]
    fn disabled_groups_and_applications_are_found_in_events_and_records() {
        let beyond = merged(
            r#"{"id":"1-101","event":"group.put","row":{"id":"1-13","disabled":true}}
{"id":"1-102","event":"segment.put","row":{"id":"1-20","disabled":false}}
{"kind":"admin.change","action":"apply","target":"Segment/a","outcome":"done","position":"1-103","changes":[{"kind":"Segment","id":"1-21","new":{"disabled":true}}]}
"#,
        );
        assert_eq!(beyond.expect("events and records").disabled_objects, [Id::new(1, 13), Id::new(1, 21)]);
    }

    #[test]
    fn a_deletion_counts_as_a_revocation_of_that_machine_alone() {
        let beyond = merged(
            r#"{"id":"1-101","event":"deleted","row":{"table":"gateway","id":"1-20","name":"fra"}}
{"id":"1-102","event":"deleted","row":{"table":"segment","id":"1-21","name":"fra"}}
{"kind":"admin.change","action":"connector.delete","target":"connector/fra","outcome":"done","position":"1-103","changes":[{"old":{"id":"1-22"}}]}
"#,
        )
        .expect("events and records");
        assert_eq!(beyond.revoked, [Subject::Gateway(Id::new(1, 20)), Subject::Connector(Id::new(1, 22))]);
    }

    #[test]
    fn changes_that_are_not_replayed_are_listed_in_the_order_of_the_log() {
        let beyond = merged(
            r#"{"kind":"admin.change","action":"apply","target":"rules","outcome":"done","position":"1-106"}
{"id":"1-99","event":"policy.put","row":{"id":"1-99","name":"saved"}}
{"id":"1-101","event":"members.changed","row":{"group":"1-13","added":[1,77],"removed":[]}}
{"id":"1-102","event":"policy.put","row":{"id":"1-102","name":"deny"}}
{"id":"1-103","event":"deleted","row":{"table":"policy","id":"1-30","name":"permit"}}
{"id":"1-104","event":"user.put","row":{"id":"1-14","user_name":"ann","active":true,"generation":1}}
{"kind":"admin.change","action":"apply","target":"","outcome":"done","position":"1-105","changes":[{"kind":"Segment","name":"wiki","id":"1-31","change":"changed","old":{"hosts":["a","b"]},"new":{"hosts":["a"]}}]}
"#,
        )
        .expect("events and records");
        let lost: Vec<&str> = beyond.lost.iter().map(|(_, text)| text.as_str()).collect();
        let expected = [
            "user `ann` joined the group `sales`",
            r#"Policy `deny` (1-102) was set to {"id":"1-102","name":"deny"}"#,
            "Policy `permit` (1-30) was deleted",
            r#"Segment `wiki` (1-31) was set from {"hosts":["a","b"]} to {"hosts":["a"]}"#,
            "`apply` of `rules`; the record has no details",
        ];
        assert_eq!(lost, expected);
    }

    #[test]
    fn a_shut_out_that_no_quorum_confirmed_is_listed() {
        let held =
            r#"{"kind":"admin.change","action":"user.disable","target":"user/1-14","outcome":"held","position":null}"#;
        let (_, text) = merged(held).unwrap().lost.pop_first().unwrap();
        assert!(text.starts_with("user `ann` was shut out"), "{text}");
    }

    #[test]
    fn later_rotations_of_the_ca_are_listed() {
        let beyond = merged(
            r#"{"id":"1-101","event":"ca.put","row":{"fingerprint":"aa","phase":"idle","emergency":false}}
{"kind":"admin.change","action":"ca.finish","target":"bb","outcome":"done","position":"1-102"}
{"id":"1-103","event":"ca.put","row":{"fingerprint":"cc","phase":"idle","emergency":true}}
{"kind":"admin.change","action":"ca.emergency","target":"cluster","outcome":"done","position":"1-104"}
"#,
        );
        let listed = Vec::from_iter(beyond.unwrap().lost.into_iter().map(|(_, text)| text));
        assert_eq!(listed, [lost::CA_REPLACED, lost::CA_COMPROMISED, lost::CA_COMPROMISED]);
    }

    #[test]
    fn end_dates_are_read_from_events_and_records() {
        let beyond = merged(
            r#"{"id":"1-101","event":"user.put","row":{"id":"1-14","active":true,"generation":1,"expires_ms":5}}
{"kind":"admin.change","action":"apply","target":"","outcome":"done","position":"1-102","changes":[{"kind":"user","id":"1-15","new":{"membership_ends":[{"group":"1-13","expires_ms":6}]}}]}
"#,
        );
        let dates =
            Vec::from_iter(beyond.unwrap().end_dates.into_iter().map(|it| (it.id.seq, it.group, it.expires_ms)));
        assert_eq!(dates, [(14, None, 5), (15, Some(Id::new(1, 13)), 6)]);
    }

    #[test]
    fn a_line_that_may_hide_a_revocation_is_refused() {
        for (line, field) in [
            (r#"{"id":"1-101","event":"device.put","row":{"id":"1-10","generation":1}}"#, "`revoked`"),
            (r#"{"kind":"admin.change","action":"revoke","target":"device/1-10","outcome":"done"}"#, "`position`"),
            (
                r#"{"kind":"admin.change","action":"revoke","target":"hash:0","outcome":"done","position":"1-101"}"#,
                "`target`",
            ),
        ] {
            assert!(matches!(merged(line), Err(Error::Damaged(_, why)) if why.contains(field)), "{line}");
        }
    }

    #[test]
    fn a_file_without_events_or_records_is_refused() {
        for lines in ["", "\n\n", "kind: Region\n", "{\"a\": 1}\n", "{\"id\":\"1-1\"\n"] {
            assert!(matches!(merged(lines), Err(Error::Damaged(..))), "{lines:?}");
        }
    }

    #[test]
    fn a_sign_out_disables_nobody_and_a_recorded_removal_from_a_group_counts() {
        let beyond = merged(
            r#"{"id":"1-101","event":"user.put","row":{"id":"1-14","active":true,"generation":2,"sign_outs":1}}
{"kind":"admin.change","action":"user.groups","target":"user/1-15","outcome":"done","position":"1-102","changes":[{"user":"user/1-15","old":{"group_id":"1-13"}},{"user":"user/1-14","new":{"group_id":"1-13"}}]}
"#,
        )
        .expect("events and records");
        assert_eq!(beyond.disabled, []);
        assert_eq!(beyond.left, [(Id::new(1, 13), vec![Id::new(1, 15)])]);
    }
}
