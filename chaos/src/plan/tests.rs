use rand::SeedableRng as _;

use super::*;

fn deployment() -> Deployment {
    Deployment::parse("chaos.yaml", DEPLOYMENT).unwrap()
}

#[test]
fn every_scenario_file_is_shipped_and_valid() {
    assert_eq!(std::fs::read_dir("scenarios").unwrap().count(), SCENARIOS.len());
    for (name, text) in SCENARIOS {
        Scenario::parse(name, text, &deployment()).unwrap();
    }
}

#[test]
fn a_mistake_in_a_scenario_names_its_line() {
    for (fault, what) in [
        ("kil: leader", "unknown field `kil`"),
        ("kill: ledaer", "`ledaer` is not a machine"),
        ("{kill: leader, for: 20}", "not a valid duration"),
        ("{kill: leader, from: brokers}", "`from` does not apply"),
        ("{kill: leader, cut: leader}", "exactly one"),
        ("fill_disk: laptop", "only on brokers"),
        ("restore: leader", "only on all `brokers`"),
        ("roll_back: brokers", "cannot be combined"),
        ("{clock_ahead: brokers, renewed: true}", "`renewed` does not apply"),
        ("upgrade: brokers", "`released`"),
        ("degrade: leader", "`degrade` needs"),
        ("{degrade: leader, bandwidth: 1MB/s}", "not a bandwidth"),
        ("{degrade: leader, bandwidth: 0kbit/s}", "not a bandwidth"),
        ("{degrade: leader, mtu: 1500}", "from 68 to 1499"),
        ("{cut: leader, mtu: 1200}", "`mtu` does not apply"),
        ("slow_disk: leader", "`sync: 400ms`"),
        ("{slow_disk: laptop, sync: 1s}", "only on brokers"),
        ("apply: 900", "not a size"),
        ("{apply: 1MB, for: 5s}", "`for` does not apply"),
    ] {
        let text = format!("# first\nfaults:\n  - freeze: follower\n  - {fault}\n  - freeze: leader\n");
        let said = Scenario::parse("own.yaml", &text, &deployment()).unwrap_err().to_string();
        assert!(said.starts_with("own.yaml:4: ") && said.contains(what), "{said}");
    }
}

#[test]
fn a_deployment_needs_every_round_trip_and_unique_names() {
    for (old, new, what) in [
        ("[virginia, singapore]", "[virginia, frankfurt]", "[singapore, virginia]"),
        ("fra-c2", "fra-c1", "chaos.yaml:8"),
    ] {
        let said = Deployment::parse("chaos.yaml", &DEPLOYMENT.replace(old, new)).unwrap_err().to_string();
        assert!(said.contains(what), "{said}");
    }
}

#[test]
fn a_scenario_with_a_single_broker_cannot_name_another() {
    let parse = |name: &str| {
        Scenario::parse("own.yaml", &format!("single_broker: true\nfaults: [{{kill: {name}}}]"), &deployment())
    };
    assert_eq!(parse("fra-1").unwrap().deployment(&deployment()).of_kind(Kind::Broker).len(), 1);
    assert!(parse("fra-c1").is_ok() && parse("iad-1").is_err() && parse("follower").is_err());
}

#[test]
fn a_single_deactivation_needs_an_ssh_session_with_an_offline_application() {
    let text = "ssh: true\ndeactivate_once_at: 15s\nfaults: [{kill: brokers}]";
    let said = Scenario::parse("own.yaml", text, &deployment()).unwrap_err().to_string();
    assert!(said.starts_with("own.yaml:2: ") && said.contains("`offline_for`"), "{said}");
}

#[test]
fn the_seed_decides_the_random_faults() {
    let scenario = Scenario::parse("own.yaml", "faults: [{random: 10}]", &deployment()).unwrap();
    let chosen = |seed| expand(&scenario.faults, &deployment(), true, &mut rand::rngs::StdRng::seed_from_u64(seed));
    assert_eq!(chosen(1).len(), 10);
    assert_eq!(chosen(1), chosen(1));
    assert_ne!(chosen(1), chosen(2));
}
