//! The JSON of events, as released.

use std::fmt::Write as _;

use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};

use selvedge_domain::audit::json::{event_types, row};
use selvedge_domain::command::{DeleteUser, GroupFields};
use selvedge_domain::testing::Replica;
use selvedge_domain::{Body, Envelope, Event};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/events.txt");
const TAG_MAX: u32 = 100;
const DEPTH_MAX: usize = 4;

/// The golden file has each type twice: with no stored field set, and with all of them.
#[test]
fn event_types_keep_their_released_json() {
    let mut text = String::new();
    let tags = Vec::from_iter((1..=TAG_MAX).filter(|tag| decode(&[*tag], &[]).is_some()));
    assert_eq!(tags.len(), event_types().len());
    for tag in tags {
        for fields in [Vec::new(), all_fields(&[tag])] {
            let event = decode(&[tag], &fields).unwrap();
            writeln!(text, "{} {}", event.name(), row(&event)).unwrap();
        }
    }
    if std::env::var_os("SELVEDGE_UPDATE").is_some() {
        std::fs::write(GOLDEN, &text).unwrap();
    }
    let golden = std::fs::read_to_string(GOLDEN).unwrap();
    assert_eq!(text.lines().count(), golden.lines().count());
    for (line, released) in text.lines().zip(golden.lines()) {
        assert_eq!(line, released, "if you only added a field, run `SELVEDGE_UPDATE=1 make test ARGS=event_types`");
    }
}

#[test]
fn members_are_stored_with_ids_and_looked_up_for_old_events_without_them() {
    for has_ids in [false, true] {
        let mut replica = Replica::new();
        let [ann, bob] = ["ann", "bob"].map(|name| replica.user(name));
        let group = GroupFields { display_name: "all".into(), members: vec![bob, ann], ..Default::default() };
        replica.done(replica.directory(), Body::CreateGroup(group));
        let Some(Event::MembersChanged(mut change)) = replica.changes.events.pop().unwrap().event else { panic!() };
        assert_eq!(change.added_ids, [ann, bob]);
        if !has_ids {
            change.added_ids.clear();
        }

        replica.done(replica.directory(), Body::DeleteUser(DeleteUser { id: ann, version: None }));
        change.resolve_ids(&replica.state);
        let shown = row(&Event::MembersChanged(change));
        assert_eq!(shown["added_ids"], serde_json::json!([has_ids.then_some(ann), bob]));
    }
}

/// Encodes every field of the message at a path of tags, with a value that is derived from its tag.
fn all_fields(path: &[u32]) -> Vec<u8> {
    let empty = decode(path, &[]);
    let is_read = |field: &Vec<u8>| decode(path, field).is_some_and(|event| Some(event) != empty);
    let field = |tag: u32| {
        let number = |wire_type, value: &[u8]| [&key(tag, wire_type), value].concat();
        let plain = [
            number(WireType::Varint, &[tag as u8]),
            number(WireType::SixtyFourBit, &f64::from(tag).to_le_bytes()),
            delimited(tag, format!("field {tag}").as_bytes()),
        ];
        let is_message = path.len() < DEPTH_MAX && decode(path, &plain[2]).is_none();
        let nested = || is_message.then(|| delimited(tag, &all_fields(&[path, &[tag]].concat()))).filter(is_read);
        plain.into_iter().find(is_read).or_else(nested)
    };
    (1..=TAG_MAX).filter_map(field).flatten().collect()
}

fn decode(path: &[u32], fields: &[u8]) -> Option<Event> {
    let bytes = path.iter().rev().fold(fields.to_vec(), |inner, tag| delimited(*tag, &inner));
    Envelope::decode(&*bytes).ok()?.event
}

fn delimited(tag: u32, value: &[u8]) -> Vec<u8> {
    let mut bytes = key(tag, WireType::LengthDelimited);
    encode_varint(value.len() as u64, &mut bytes);
    [&bytes, value].concat()
}

fn key(tag: u32, wire_type: WireType) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(tag, wire_type, &mut bytes);
    bytes
}
