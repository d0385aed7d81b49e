//! Suggested policies in the synthetic data centre of `make bench-agent`.

#[path = "../../benches/src/datacentre.rs"]
pub mod datacentre;

#[test]
fn suggested_policies_permit_a_later_day_and_no_scan_with_far_fewer_rules() {
    let outcome = datacentre::run(1).unwrap();
    assert!(outcome.missed_pct() <= 1.0 && outcome.rule_reduction_pct() >= 90.0, "{outcome:?}");
    assert!(outcome.probes > 2_000 && outcome.probes_passed == 0, "{outcome:?}");
}
