//! Every command of every other test also passes through an entry: see `Replica::propose_with`.

use super::*;
use crate::command::{GroupFields, UserFields};
use crate::rows::User;
use crate::testing::{NODE, Replica, apply, objects, user};
use crate::{Actor, Body, Command, Id, Outcome};

/// Decides a command as a leader does, and returns its entry.
fn decide(state: &mut State, actor: Actor, body: Body) -> Vec<u8> {
    let before = state.clone();
    let mut changes = Changes::default();
    let outcome = state.apply(state.time_ms() + 1, &Command::new(actor, NODE, None, body), &mut changes);
    assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
    let serial = before.meta.entry.map_or(0, |name| name.serial) + 1;
    encode(&before, state, &mut changes, Name { term: 1, node: NODE, serial })
}

fn follow(state: &mut State, entry: &[u8]) -> Result<Effect, Error> {
    state.apply_entry(entry, &mut Changes::default())
}

#[test]
fn an_entry_that_was_decided_on_another_state_is_void() {
    let replica = Replica::new();
    let (mut leader, mut follower) = (replica.state.clone(), replica.state.clone());
    let [first, second] =
        ["ann", "bob"].map(|name| decide(&mut leader, replica.directory(), Body::CreateUser(user(name))));
    assert_eq!(follow(&mut follower, &second), Ok(Effect::Void));
    assert_eq!(follower.meta(), replica.state.meta());
    assert_eq!(follow(&mut follower, &first), Ok(Effect::Applied));
    assert_eq!(follow(&mut follower, &first), Ok(Effect::Void));
    assert_eq!(follow(&mut follower, &second), Ok(Effect::Applied));
    assert_eq!(follower.meta(), leader.meta());
}

#[test]
fn a_follower_with_other_rows_fails_instead_of_skipping_the_entry() {
    let mut replica = Replica::new();
    let ann = replica.user("ann");
    let mut follower = replica.state.clone();
    follower.put(&User { user_name: "damaged".to_owned(), ..follower.by_id(ann).unwrap() });
    let directory = replica.directory();
    let entry = decide(&mut replica.state, directory, Body::CreateUser(user("bob")));
    assert_eq!(follow(&mut follower, &entry), Err(Error::Hash("state")));
}

#[test]
fn no_damaged_entry_is_applied_as_another_state() {
    let replica = Replica::new();
    let mut leader = replica.state.clone();
    let entry = decide(&mut leader, replica.directory(), Body::CreateUser(user("ann")));
    for at in 0..entry.len() {
        let mut flipped = entry.clone();
        flipped[at] ^= 5;
        for damaged in [&flipped[..], &entry[..at]] {
            let mut follower = replica.state.clone();
            if follow(&mut follower, damaged) == Ok(Effect::Applied) {
                assert!(follower.is_same(&leader) && follower.meta.journal_hash == leader.meta.journal_hash);
            }
        }
    }
    assert_eq!(follow(&mut replica.state.clone(), &[FORMAT + 1]), Err(Error::Format(FORMAT + 1)));
}

#[test]
fn an_event_of_an_unknown_kind_is_kept_as_it_is() {
    let before = Replica::new().state;
    let (mut leader, mut changes) = (before.clone(), Changes::default());
    let id = Id::new(1, before.position().seq + 1);
    // Field 2000, an empty message.
    let bytes =
        [Envelope { id: Some(id), last: true, ..Envelope::default() }.encode_to_vec(), vec![0x82, 0x7d, 0]].concat();
    leader.chain_event(id.seq, bytes.clone(), &mut changes);
    let entry = encode(&before, &mut leader, &mut changes, Name::default());
    let mut changes = Changes::default();
    assert_eq!(before.clone().apply_entry(&entry, &mut changes), Ok(Effect::Applied));
    assert_eq!((&changes.journal[0].bytes, &changes.events[0].event), (&bytes, &None));
}

/// `make bench-commands` prints the sizes for 100,000.
#[test]
fn an_entry_grows_with_what_changed_and_not_with_the_rows() {
    const USERS: usize = 2_000;
    let mut replica = Replica::new();
    let (owner, directory) = (replica.owner(), replica.directory());
    let names = Vec::from_iter((0..USERS).map(|number| format!("user{number}@example.com")));
    let create = |name: &String| {
        let fields = UserFields { display_name: name.repeat(4), ..user(name) };
        let Outcome::Done { ids, .. } = replica.apply(NODE, directory.clone(), Body::CreateUser(fields)) else {
            panic!()
        };
        ids[0]
    };
    let members = names.iter().map(create).collect();
    let list = |names: &[String]| apply(objects(&format!("{{kind: Group, name: all, users: [{}]}}", names.join(","))));
    decide(&mut replica.state, owner.clone(), list(&[&names[..USERS / 2], &names[USERS / 2 + 1..]].concat()));
    let one_more = decide(&mut replica.state, owner, list(&names)).len();
    assert!(one_more < 1_500, "{one_more} bytes");
    let group = GroupFields { display_name: "staff".to_owned(), members, ..GroupFields::default() };
    let pushed = decide(&mut replica.state, directory, Body::CreateGroup(group)).len();
    assert!(pushed < 40 * USERS, "{pushed} bytes");
}
