use proptest::prelude::*;

use super::*;

/// Each word is a member, numbered from 1: its region, in capitals for a voter. Then `!` if it is dead, `?` if impaired,
/// `~` if recovering, and `-` without the role.
fn members(text: &str) -> Vec<Member> {
    let member = |(node, word): (u64, &str)| Member {
        node,
        region: word[..1].to_lowercase(),
        is_voter: word.starts_with(char::is_uppercase),
        may_vote: !word.contains('-'),
        is_leader: word.contains('*'),
        condition: match word.chars().find(|it| "!?~".contains(*it)) {
            Some('!') => Condition::Dead,
            Some('?') => Condition::Impaired,
            Some(_) => Condition::Recovering,
            None => Condition::Stable,
        },
    };
    (1..).zip(text.split(' ')).map(member).collect()
}

fn numbers(nodes: Option<BTreeSet<u64>>) -> String {
    nodes.into_iter().flatten().map(|node| node.to_string()).collect()
}

#[test]
fn the_tolerance_names_what_the_responding_voters_survive() {
    for (text, expected) in [
        ("A B C", "survives the loss of any one voter, or of any one region"),
        ("A A B c", "survives the loss of any one voter, but not of the region `a`"),
        ("A A B B C", "survives the loss of any 2 voters, or of any one region"),
        ("A A B B C!", "survives the loss of any one voter, but not of the region `a` or `b`"),
        ("A B C!", "survives no further loss: it needs all 2 voters that respond"),
        ("A b", "does not survive the loss of its only voter"),
        ("A B! C!", "has no quorum: 1 of 3 voters respond"),
    ] {
        assert_eq!(Tolerance::of(&members(text)).to_string(), format!("the cluster {expected}"), "{text}");
    }
}

#[test]
fn a_placement_is_better_only_if_it_survives_more() {
    for (text, expected) in [
        ("A A B c-", "134"),
        ("A b c", "123"),
        ("A A B B c", "12345"),
        ("A A B c!", ""),
        ("A A B b", ""),
        ("A A A b", ""),
        ("A B C! d", ""),
        ("A b", ""),
    ] {
        assert_eq!(numbers(better_voters(&members(text))), expected, "{text}");
    }
}

#[test]
fn the_autopilot_replaces_spreads_and_resizes() {
    for (text, count, leader_region, expected) in [
        ("A! B C b d", 3, "", "235"),
        ("A! B C d- e~ f?", 3, "", ""),
        ("A? B C d", 3, "", ""),
        ("A- B C d", 3, "", "234"),
        ("A A* B c", 3, "", "234"),
        ("A A B~ c", 3, "", ""),
        ("A! B B c d", 3, "", "234"),
        ("A B C d", 3, "", ""),
        ("A B C* d", 3, "d", "134"),
        ("A b", 3, "", ""),
        ("A b c d", 5, "", "123"),
        ("A A B C! D", 3, "", "135"),
        ("A! B? C? d", 3, "", ""),
    ] {
        assert_eq!(numbers(next_voters(&members(text), count, leader_region)), expected, "{text}");
    }
}

#[test]
fn a_broker_that_keeps_failing_must_work_for_longer_each_time() {
    let mut stability = Stability::default();
    let mut now_ms = 0;
    let mut time_until = |observed, wanted| {
        let begun_ms = now_ms;
        while stability.observe(observed, now_ms, 10) != wanted {
            now_ms += 1;
        }
        now_ms - begun_ms
    };
    let waits = [(); 9].map(|()| {
        assert_eq!(time_until(Observed::Silent, Condition::Dead), 10);
        time_until(Observed::Working, Condition::Stable)
    });
    assert_eq!(waits, [10, 20, 40, 80, 160, 320, 640, 640, 640]);
    stability.observe(Observed::Impaired, now_ms + 640, 10);
    stability.observe(Observed::Working, now_ms + 641, 10);
    assert_eq!(stability.observe(Observed::Working, now_ms + 661, 10), Condition::Stable, "the relapses are forgotten");
}

proptest! {
    #[test]
    fn a_change_is_final_promotes_only_eligible_brokers_and_in_trouble_keeps_the_working_voters(
        words in prop::collection::vec("[a-cA-C][!?~-]?", 1..9),
        count in prop::sample::select(vec![3_usize, 5]),
        leader_region in "[a-c]?",
    ) {
        let before = members(&words.join(" "));
        let Some(next) = next_voters(&before, count, &leader_region) else { return Ok(()) };
        let after = Vec::from_iter(before.iter().map(|it| Member { is_voter: next.contains(&it.node), ..it.clone() }));
        let is_eligible = |it: &Member| it.may_vote && it.condition == Condition::Stable;
        let voters = || before.iter().filter(|it| it.is_voter);
        prop_assert!(before.iter().all(|it| it.is_voter || !next.contains(&it.node) || is_eligible(it)));
        if next.len() >= voters().count() {
            prop_assert!(Tolerance::of(&after).failures >= Tolerance::of(&before).failures);
            let mut working = voters().filter(|it| it.may_vote && it.condition != Condition::Dead);
            prop_assert!(voters().all(is_eligible) || working.all(|it| next.contains(&it.node)));
        }
        // Once the voters in trouble are gone, the votes may still spread.
        let again = next_voters(&after, count, &leader_region);
        prop_assert!(again.is_none() || !voters().all(is_eligible), "{again:?}");
    }
}
