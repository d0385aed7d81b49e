//! What two brokers conclude from greeting each other.

use openraft::EmptyNode;
use selvedge_storage::engine::{Space, mem::Disk};
use selvedge_storage::log::{self, Payload, Record};

use super::memory::tests::*;
use super::*;
use crate::raft::types::LeaderId;
use crate::time::clock::testing::Manual;

/// Node 1 of three, on `disk`.
fn on(disk: &Disk) -> (Acquaintances, watch::Receiver<Option<Fatal>>, Arc<Manual>) {
    on_copied(disk, false)
}

fn on_copied(disk: &Disk, copied: bool) -> (Acquaintances, watch::Receiver<Option<Fatal>>, Arc<Manual>) {
    let log = Log::open(Arc::new(disk.open().unwrap())).unwrap();
    let (fatal, stops) = watch::channel(None);
    let clock = Arc::new(Manual::default());
    (Acquaintances::new(1, log, copied, clock.clone(), fatal, Arc::default()), stops, clock)
}

/// Node 1 with a log of four entries and a known set of voters.
fn voter() -> (Acquaintances, watch::Receiver<Option<Fatal>>) {
    let disk = Disk::new();
    drop(filled(&disk, 4));
    let (me, stops, _) = on(&disk);
    me.inner.members.set(Box::new(three)).ok().unwrap();
    (me, stops)
}

fn three() -> Membership {
    let nodes = BTreeMap::from([1, 2, 3].map(|node| (node, EmptyNode::new())));
    Membership::new(vec![BTreeSet::from([1, 2, 3])], nodes).unwrap()
}

fn greeting(own: wire::Standing) -> wire::GreetRequest {
    wire::GreetRequest { own: Some(own), of_you: None }
}

#[test]
fn a_broker_votes_once_a_majority_has_met_it_and_never_without_voters() {
    let (me, _stops, _) = on(&Disk::new());
    assert!(!me.is_welcome(&Membership::default()), "an empty disk has no voters");
    assert!(!me.may_stand(&three()), "no voter has met it");
    me.greeted(2, greeting(standing(1, 1))).unwrap();
    assert!(!me.may_stand(&three()), "the third may remember more");
    assert!(me.begin(3));
    me.end(3);
    assert!(me.may_stand(&three()), "two of three have met, and the third does not answer");
}

#[test]
fn a_broker_that_lost_data_is_told_and_not_met_and_an_empty_one_stops_when_told() {
    let (me, stops, _) = on(&Disk::new());
    me.granted(2, &Vote { leader_id: LeaderId { term: 3, node_id: 1 }, committed: false });
    let reply = me.greeted(2, greeting(standing(2, 1))).unwrap();
    assert_eq!(reply.of_you.unwrap().vote.unwrap().term, 3, "the reply reminds it of its vote");
    assert!(!me.has_met(2) && stops.borrow().is_none());
    me.greeted(2, greeting(standing(3, 1))).unwrap();
    assert!(me.has_met(2), "accepted once it has its vote again");

    let refused = me.greeted(3, claim(standing(1, 1), memory(1, 1, 1))).unwrap_err();
    assert!(refused.message().contains("SE0113"), "{refused}");
    assert_eq!(stops.borrow().as_ref().map(Fatal::code), Some("SE0113"));
}

fn claim(own: wire::Standing, of_you: wire::Memory) -> wire::GreetRequest {
    wire::GreetRequest { own: Some(own), of_you: Some(of_you) }
}

#[test]
fn one_report_puts_a_broker_in_doubt_and_most_of_the_others_stop_it() {
    let (me, stops) = voter();
    me.greeted(9, claim(standing(7, 9), memory(7, 7, 9))).unwrap();
    me.greeted(2, claim(standing(1, 3), memory(7, 7, 9))).unwrap();
    assert!(me.doubts(&three()).is_empty(), "one is not a voter, the other has not seen it itself");
    me.greeted(2, claim(standing(7, 9), memory(7, 7, 9))).unwrap_err();
    me.greeted(3, greeting(standing(1, 3))).unwrap();
    me.judge_doubts(&three());
    assert!(!me.is_welcome(&three()) && stops.borrow().is_none(), "one voter's word against another's");
    me.greeted(3, greeting(standing(7, 9))).unwrap();
    me.judge_doubts(&three());
    assert_eq!(stops.borrow().as_ref().map(Fatal::code), Some("SE0113"), "both have what it should have");
}

#[test]
fn a_voter_that_timed_out_is_still_heard_when_it_answers() {
    let (me, stops) = voter();
    me.greeted(3, greeting(standing(7, 9))).unwrap();
    assert!(me.begin(2));
    me.end(2);
    assert!(me.is_welcome(&three()));
    me.greeted(3, claim(standing(7, 12), memory(7, 7, 12))).unwrap();
    assert!(me.is_welcome(&three()), "it vouched for this broker before");
    me.greeted(2, claim(standing(7, 9), memory(7, 7, 9))).unwrap_err();
    assert_eq!(stops.borrow().as_ref().map(Fatal::code), Some("SE0113"));
}

#[test]
fn a_doubt_ends_when_the_missing_data_is_back_or_proves_never_to_have_existed() {
    let disk = Disk::new();
    let log = filled(&disk, 4);
    let me =
        Acquaintances::new(1, log.clone(), false, Arc::new(Manual::default()), watch::channel(None).0, Arc::default());
    me.inner.members.set(Box::new(three)).ok().unwrap();
    me.greeted(3, greeting(standing(0, 3))).unwrap();
    me.begin(2);
    me.greeted(2, claim(standing(1, 5), acked(1, 5))).unwrap_err();
    me.end(2);
    assert!(!me.is_welcome(&three()));
    append(&log, 4..6);
    assert!(me.is_welcome(&three()), "it has the entries again");
    me.greeted(2, claim(standing(1, 8), acked(1, 8))).unwrap_err();
    assert!(!me.is_welcome(&three()), "nor does a broker vote in doubt after it has taken part");
    me.dismiss(&me.doubts(&three()));
    assert!(me.is_welcome(&three()));
    me.greeted(2, claim(standing(1, 8), acked(1, 8))).unwrap();
    assert!(me.is_welcome(&three()), "this report was already checked");
    me.greeted(2, claim(standing(1, 9), acked(1, 9))).unwrap_err();
    assert!(!me.is_welcome(&three()), "this one was not");
}

#[test]
fn memories_of_members_survive_a_restart_and_cover_only_committed_entries() {
    let disk = Disk::new();
    let (me, _stops, _) = on(&disk);
    let id = |index| Some(LogId { leader_id: LeaderId { term: 2, node_id: 1 }, index });
    me.holds(2, id(9), None);
    assert_eq!(me.memory(2), wire::Memory::default(), "nothing is committed");
    me.holds(2, id(9), id(7));
    me.holds(2, id(5), id(7));
    assert_eq!(me.memory(2).acked.unwrap().index, 7, "uncommitted entries may be truncated");
    me.holds(4, id(9), id(9));
    me.note(&[1, 2, 3]);
    drop(me);
    let (me, _stops, _) = on(&disk);
    assert_eq!(me.memory(2).acked.unwrap().index, 7);
    assert_eq!(me.memory(4), wire::Memory::default(), "it is no longer a member");
}

#[test]
fn a_broker_that_lost_the_end_of_its_log_is_met_once_it_can_be_resent() {
    let (me, _stops) = voter();
    let lost = || wire::Standing { suspect: true, ..standing(1, 3) };
    me.answered(2, wire::GreetReply { own: Some(lost()), of_you: None }).unwrap_err();
    assert!(!me.has_met(2), "Raft is not ready yet to resend what it lost");
    me.greeted(2, greeting(lost())).unwrap();
    assert!(me.has_met(2));
    me.answered(2, wire::GreetReply { own: Some(lost()), of_you: None }).unwrap();
    assert!(me.has_met(2), "and stays met");
}

#[test]
fn a_broker_with_a_suspect_log_follows_only_the_longest_log_and_only_when_all_voters_are_present() {
    let disk = Disk::new();
    drop(filled(&disk, 4));
    disk.corrupt(Space::Log, &3_u64.to_be_bytes(), |value| value[1] ^= 1);
    let (me, _stops, clock) = on(&disk);
    me.greeted(2, greeting(standing(1, 2))).unwrap();
    assert!(!me.may_follow(&three(), (1, 9)), "one voter is absent");
    me.greeted(3, greeting(standing(1, 3))).unwrap();
    assert!(me.may_follow(&three(), (1, 3)), "it has what was lost here");
    assert!(!me.may_follow(&three(), (1, 2)) && !me.may_stand(&three()), "these do not");
    clock.boottime.store(PRESENT_MS + 1, Ordering::SeqCst);
    assert!(!me.may_follow(&three(), (1, 3)), "a broker met long ago may be gone");
}

#[test]
fn a_broker_on_a_copy_follows_the_longest_log_and_stops_if_most_run_on_copies() {
    let disk = Disk::new();
    drop(filled(&disk, 4));
    let (me, stops, _) = on_copied(&disk, true);
    let (whole, copy) = (standing(1, 4), wire::Standing { copied: true, ..standing(1, 3) });
    me.greeted(2, greeting(whole)).unwrap();
    assert!(!me.may_follow(&three(), (1, 9)), "one voter is absent");
    me.greeted(3, greeting(whole)).unwrap();
    assert!(me.may_follow(&three(), (1, 4)) && !me.may_follow(&three(), (1, 3)));
    me.judge_copies(&three());
    assert!(stops.borrow().is_none(), "the others have what may be missing here");
    me.greeted(3, greeting(copy)).unwrap();
    assert!(!me.may_follow(&three(), (1, 4)), "possibly nobody has it");
    me.judge_copies(&three());
    assert_eq!(stops.borrow().as_ref().map(Fatal::code), Some("SE0121"));

    drop(me);
    let (original, stops, _) = on(&disk);
    original.greeted(2, greeting(copy)).unwrap();
    original.greeted(3, greeting(copy)).unwrap();
    original.judge_copies(&three());
    assert!(stops.borrow().is_none(), "the original lacks nothing");
}

#[test]
fn only_an_entry_committed_after_its_leader_was_met_makes_a_log_whole() {
    let (me, _stops) = voter();
    let committed = |term, node_id, index| me.makes_whole(&LogId { leader_id: LeaderId { term, node_id }, index });
    let leader = |node, term, index| {
        let vote = Some(wire::Vote { term, node, committed: true });
        greeting(wire::Standing { vote, ..standing(term, index) })
    };
    me.greeted(3, leader(2, 5, 20)).unwrap();
    assert!(!committed(5, 2, 21), "a follower, which may lack what the leader has");
    me.greeted(2, leader(2, 5, 30)).unwrap();
    me.greeted(2, leader(2, 5, 33)).unwrap();
    assert!(!committed(5, 2, 30), "another broker may already have led when it was committed");
    assert!(committed(5, 2, 31));
    assert!(!committed(6, 3, 40), "this leader was not met");
    me.greeted(3, leader(3, 6, 40)).unwrap();
    assert!(!committed(6, 3, 40) && committed(6, 3, 41));
}

#[test]
fn a_restarted_leader_does_not_report_that_it_leads() {
    let disk = Disk::new();
    let leads = |me: &Acquaintances| me.standing().vote.unwrap().committed;
    let vote = |me: &Acquaintances, term| {
        let (tell, told) = std::sync::mpsc::sync_channel(1);
        let vote = log::Vote { term, node: 1, committed: true };
        me.inner.log.save_vote(vote, Box::new(move |result| tell.send(result).unwrap()));
        told.recv().unwrap().unwrap();
    };
    let (me, _stops, _) = on(&disk);
    vote(&me, 4);
    assert!(leads(&me));
    drop(me);
    let (me, _stops, _) = on(&disk);
    assert!(!leads(&me));
    vote(&me, 5);
    assert!(leads(&me), "it was elected again");
}

/// A log with this many entries of term 1 and no vote.
fn filled(disk: &Disk, entries: u64) -> Log {
    let log = Log::open(Arc::new(disk.open().unwrap())).unwrap();
    append(&log, 0..entries);
    log
}

fn append(log: &Log, indices: std::ops::Range<u64>) {
    let record = |index| Record { id: log::LogId { term: 1, node: 1, index }, payload: Payload::Blank };
    let (tell, told) = std::sync::mpsc::sync_channel(8);
    log.append(indices.map(record).collect(), Box::new(move |result| tell.send(result).unwrap()));
    told.recv().unwrap().unwrap();
}
