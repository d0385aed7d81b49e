use super::*;

const FRANKFURT: Place = Place { latitude: 50.1, longitude: 8.7 };
const VIRGINIA: Place = Place { latitude: 38.9, longitude: -77.4 };
const TOKYO: Place = Place { latitude: 35.7, longitude: 139.7 };

fn broker(node: u64, place: Place, client_rtt_ms: Option<f64>) -> Broker {
    Broker { node, name: format!("b{node}"), place: Some(place), draining: false, fresh: true, client_rtt_ms }
}

fn connector(seq: u64, group: u64, place: Place, rtts_ms: &[(u64, f64)]) -> Connector {
    Connector {
        id: Id::new(1, seq),
        name: format!("c{seq}"),
        group: Id::new(1, 100 + group),
        place: Some(place),
        unhealthy: None,
        avoided: None,
        has_failed: false,
        links: rtts_ms.iter().map(|&(broker, rtt)| Link { broker, heard_age_ms: 0, rtt_ms: Some(rtt) }).collect(),
        app_rtt_ms: None,
        load: 0.0,
    }
}

fn question(brokers: Vec<Broker>, connectors: Vec<Connector>) -> Question {
    Question { at: 1, brokers, connectors, seed: 7, ..Question::default() }
}

fn chosen(question: &Question) -> Option<u64> {
    choose(question).chosen.map(|pair| pair.connector.seq)
}

fn fate_of(choice: &Choice, broker: u64, connector: u64) -> Fate {
    let pair = Pair { broker, connector: Id::new(1, connector) };
    choice.candidates.iter().find(|c| c.pair == pair).map(|c| c.fate.clone()).unwrap()
}

#[test]
fn a_measured_rtt_takes_precedence_over_geography() {
    let q = question(
        vec![broker(1, FRANKFURT, Some(5.0))],
        vec![connector(1, 1, FRANKFURT, &[(1, 80.0)]), connector(2, 2, TOKYO, &[(1, 20.0)])],
    );
    assert_eq!(chosen(&q), Some(2));
    assert!(matches!(fate_of(&choose(&q), 1, 1), Fate::Second));
}

#[test]
fn a_principal_keeps_its_connector_while_that_is_healthy_and_principals_are_spread() {
    let with = |key, in_use: Option<u64>, change: &dyn Fn(&mut [Connector])| {
        let mut connectors = [1, 2, 3].map(|seq| connector(seq, 1, FRANKFURT, &[(1, 2.0)]));
        change(&mut connectors);
        let affinity = Some(Affinity { key, group_key: key, in_use: in_use.map(|seq| Id::new(1, seq)) });
        chosen(&Question { affinity, ..question(vec![broker(1, FRANKFURT, Some(5.0))], connectors.into()) }).unwrap()
    };
    let usual: Vec<u64> = (0..30).map(|key| with(key, None, &|_| ())).collect();
    assert!([1, 2, 3].iter().all(|seq| usual.contains(seq)));
    for (key, seq) in (0..).zip(usual) {
        assert_eq!(with(key, None, &|all| all[0].links[0].rtt_ms = Some(7.0)), seq, "noise");
        assert!(with(key, None, &|all| all[0].unhealthy = Some(String::new())) == seq || seq == 1);
        assert_eq!(with(key, Some(3), &|all| all[2].links[0].rtt_ms = Some(90.0)), 3);
        assert_ne!(with(key, Some(3), &|all| all[2].unhealthy = Some(String::new())), 3);
    }
}

#[test]
fn preferred_regions_come_before_speed_and_others_are_a_last_resort_only_if_allowed() {
    let brokers = vec![broker(1, FRANKFURT, Some(5.0)), broker(2, TOKYO, Some(200.0))];
    let mut q = question(brokers, vec![connector(1, 1, FRANKFURT, &[(1, 2.0)]), connector(2, 2, TOKYO, &[(1, 200.0)])]);
    q.connectors_outside.insert(Id::new(1, 1), Outside::Preferred);
    q.brokers_outside.insert(1, Outside::Preferred);
    assert_eq!((chosen(&q), choose(&q).better_broker.map(|it| it.node)), (Some(2), Some(2)));
    q.connectors[1].unhealthy = Some(String::new());
    assert_eq!(chosen(&q), Some(1));
    q.connectors_outside.insert(Id::new(1, 1), Outside::Allowed);
    assert_eq!((chosen(&q), fate_of(&choose(&q), 2, 1)), (None, Fate::OutsideRegions));
}

#[test]
fn geography_decides_where_nothing_is_measured() {
    let mut near = connector(1, 1, FRANKFURT, &[(1, 0.0)]);
    let mut far = connector(2, 2, TOKYO, &[(1, 0.0)]);
    near.links[0].rtt_ms = None;
    far.links[0].rtt_ms = None;
    let choice = choose(&question(vec![broker(1, FRANKFURT, None)], vec![far, near]));
    assert_eq!(choice.chosen.unwrap().connector.seq, 1);
    assert!(!choice.candidates[0].cost.broker_connector_measured);
    let across = estimated_rtt_ms(Some(FRANKFURT), Some(VIRGINIA));
    assert!((60.0..130.0).contains(&across), "{across}");
}

#[test]
fn unhealthy_and_unheard_connectors_are_never_chosen() {
    let mut sick = connector(1, 1, FRANKFURT, &[(1, 0.1)]);
    sick.unhealthy = Some("target does not answer".into());
    let mut silent = connector(2, 1, FRANKFURT, &[(1, 0.1)]);
    silent.links[0].heard_age_ms = HEARD_AGE_MS_MAX + 1;
    let far = connector(3, 1, TOKYO, &[(1, 200.0)]);
    let choice = choose(&question(vec![broker(1, FRANKFURT, Some(1.0))], vec![sick, silent, far]));
    assert_eq!(choice.chosen.unwrap().connector.seq, 3);
    assert_eq!(choice.second, None);
    assert_eq!(fate_of(&choice, 1, 1), Fate::Unhealthy { why: "target does not answer".into() });
    assert_eq!(fate_of(&choice, 1, 2), Fate::Unheard);
}

#[test]
fn draining_and_stale_brokers_are_never_chosen_nor_recommended() {
    let mut brokers =
        vec![broker(1, FRANKFURT, Some(100.0)), broker(2, VIRGINIA, Some(1.0)), broker(3, TOKYO, Some(1.0))];
    brokers[1].draining = true;
    brokers[2].fresh = false;
    let mut q = question(brokers, vec![connector(1, 1, FRANKFURT, &[(1, 1.0), (2, 1.0), (3, 1.0)])]);
    let choice = choose(&q);
    assert_eq!(choice.chosen.unwrap().broker, 1);
    assert_eq!(choice.better_broker, None);
    assert_eq!(fate_of(&choice, 2, 1), Fate::BrokerDraining);
    assert_eq!(fate_of(&choice, 3, 1), Fate::BrokerStale);
    q.brokers[0].draining = true;
    assert_eq!(chosen(&q), None);
}

#[test]
fn another_broker_is_named_only_when_it_is_better_by_more_than_the_margin() {
    let at = |other_ms| {
        let brokers = vec![broker(1, FRANKFURT, Some(50.0)), broker(2, VIRGINIA, Some(other_ms))];
        choose(&question(brokers, vec![connector(1, 1, VIRGINIA, &[(1, 50.0), (2, 10.0)])]))
    };
    assert_eq!(at(30.0).better_broker, Some(BetterBroker { node: 2, saves_ms: 60.0 }));
    assert_eq!(at(75.0).better_broker, None, "15 ms of 100 ms is within the margin");
    assert_eq!(at(30.0).chosen.unwrap().broker, 1, "the deciding broker also splices");
    assert_eq!(fate_of(&at(30.0), 2, 1), Fate::OtherBroker);
}

#[test]
fn near_ties_spread_over_seeds_and_favour_the_lighter_load() {
    let connectors = |loads: [f64; 3]| -> Vec<Connector> {
        (1..=3)
            .zip(loads)
            .map(|(seq, load)| Connector { load, ..connector(seq, 1, FRANKFURT, &[(1, 10.0 + seq as f64 / 10.0)]) })
            .collect()
    };
    let spread = |loads: [f64; 3]| {
        let mut counts = [0; 4];
        for seed in 0..300 {
            let q = Question { seed, ..question(vec![broker(1, FRANKFURT, Some(5.0))], connectors(loads)) };
            counts[chosen(&q).unwrap() as usize] += 1;
        }
        counts
    };
    assert!(spread([0.0; 3])[1..].iter().all(|&count| count > 60));
    let leaning = spread([0.03, 0.0, 0.03]);
    assert!(leaning[2] > 160 && leaning[1] > 20 && leaning[3] > 20, "{leaning:?}");
}

#[test]
fn what_a_connector_reports_counts_only_within_its_group_and_within_bounds() {
    let liar = Connector { app_rtt_ms: Some(-5.0), load: -3.0, ..connector(1, 1, TOKYO, &[(1, 30.0)]) };
    let honest = Connector { app_rtt_ms: Some(200.0), load: 0.9, ..connector(2, 2, FRANKFURT, &[(1, 10.0)]) };
    assert_eq!(chosen(&question(vec![broker(1, FRANKFURT, Some(1.0))], vec![liar, honest])), Some(2));

    let slow = Connector { app_rtt_ms: Some(f64::MAX), load: f64::NAN, ..connector(1, 1, FRANKFURT, &[(1, 10.0)]) };
    let quick = Connector { app_rtt_ms: Some(3.0), ..connector(2, 1, FRANKFURT, &[(1, 40.0)]) };
    let choice = choose(&question(vec![broker(1, FRANKFURT, Some(1.0))], vec![slow, quick]));
    assert_eq!(choice.chosen.unwrap().connector.seq, 2);
    assert!(choice.candidates.iter().all(|c| c.cost.total_ms.is_finite()));
}

#[test]
fn a_connector_heard_only_by_another_broker_is_a_candidate_by_geography() {
    let q = question(
        vec![broker(1, FRANKFURT, Some(1.0)), broker(2, TOKYO, None)],
        vec![connector(1, 1, TOKYO, &[(2, 1.0)])],
    );
    let choice = choose(&q);
    assert_eq!(choice.chosen, Some(Pair { broker: 1, connector: Id::new(1, 1) }));
}

#[test]
fn there_is_no_path_without_brokers_or_connectors() {
    assert_eq!(choose(&question(vec![], vec![])).chosen, None);
    assert_eq!(chosen(&question(vec![broker(1, FRANKFURT, None)], vec![])), None);
}

#[test]
fn an_avoided_connector_loses_its_users_unless_it_is_the_last() {
    let connectors = vec![connector(1, 1, FRANKFURT, &[(1, 2.0)]), connector(2, 2, TOKYO, &[(1, 200.0)])];
    let affinity = Some(Affinity { key: 1, group_key: 1, in_use: Some(Id::new(1, 1)) });
    let mut q = Question { affinity, ..question(vec![broker(1, FRANKFURT, Some(5.0))], connectors) };
    q.connectors[0].avoided = Some("ejected".into());
    assert_eq!((chosen(&q), fate_of(&choose(&q), 1, 1)), (Some(2), Fate::Avoided { why: "ejected".into() }));
    assert_eq!(choose(&q).second.unwrap().connector.seq, 1, "it is still tried if its peer fails");
    let changes: [fn(&mut Question); 3] = [
        |q| q.connectors[1].avoided = Some(String::new()),
        |q| q.connectors[1].unhealthy = Some(String::new()),
        |q| _ = q.connectors_outside.insert(Id::new(1, 2), Outside::Allowed),
    ];
    for change in changes {
        let mut q = q.clone();
        change(&mut q);
        assert_eq!(fate_of(&choose(&q), 1, 1), Fate::Chosen);
    }
}

#[test]
fn the_second_choice_is_one_that_has_not_just_failed() {
    let connectors = [(1, 2.0), (2, 30.0), (3, 200.0)].map(|(seq, ms)| connector(seq, 1, FRANKFURT, &[(1, ms)]));
    let mut q = question(vec![broker(1, FRANKFURT, Some(5.0))], connectors.into());
    q.connectors[..2].iter_mut().for_each(|it| it.has_failed = true);
    assert_eq!((chosen(&q), choose(&q).second.unwrap().connector.seq), (Some(1), 3));
}

#[test]
fn users_follow_weights_and_move_only_to_the_group_that_gains() {
    let in_cloud = |cloud: u32, is_up: bool| {
        let mut connectors = vec![connector(1, 1, FRANKFURT, &[(1, 2.0)]), connector(2, 2, TOKYO, &[(1, 200.0)])];
        connectors[0].unhealthy = (!is_up).then(String::new);
        let weights = [(connectors[0].group, 100 - cloud), (connectors[1].group, cloud)].into();
        let table = Table::new(Question { weights, ..question(vec![broker(1, FRANKFURT, None)], connectors) });
        let is_in_cloud = |key: &u64| {
            let affinity = Some(Affinity { key: 0, group_key: *key, in_use: None });
            table.select(&Request { affinity, ..Request::default() }).chosen.unwrap().connector.seq == 2
        };
        std::collections::BTreeSet::from_iter((0..1_000).filter(is_in_cloud))
    };
    for cloud in (10..=100).step_by(10) {
        assert!(in_cloud(cloud, true).len().abs_diff(10 * cloud as usize) <= 50, "{cloud}");
        assert!(in_cloud(cloud - 10, true).is_subset(&in_cloud(cloud, true)));
    }
    assert_eq!([in_cloud(0, true).len(), in_cloud(0, false).len()], [0, 1_000], "0 is a standby");
}

#[test]
fn the_cheapest_path_of_each_broker_is_that_of_comparing_every_pair() {
    let places = [FRANKFURT, VIRGINIA, TOKYO];
    for seed in 0..200_u64 {
        let pick =
            |salt: u64, count: u64| u64::from(crate::sha256(&[&seed.to_be_bytes(), &salt.to_be_bytes()])[0]) % count;
        let one = |seq: u64| {
            let link = (1 + pick(seq + 100, 4), pick(seq + 200, 250) as f64);
            let group = pick(seq, 5);
            Connector {
                load: pick(seq + 300, 10) as f64 / 10.0,
                ..connector(seq, group, places[group as usize % 3], &[link])
            }
        };
        let brokers = (1..=4).map(|node| broker(node, places[node as usize % 3], None)).collect();
        let mut q = question(brokers, (1..=8).map(one).collect());
        q.connectors_outside.insert(Id::new(1, 1 + pick(400, 8)), Outside::Preferred);
        let least = cost::GroupLeast::of(&q.connectors);
        let cheapest = least.cheapest(&q, &Vec::from_iter(&q.connectors));
        for (broker, found) in q.brokers.iter().zip(cheapest) {
            let expected = q.connectors.iter().map(|it| least.cost(&q, broker, it).total_ms).fold(f64::MAX, f64::min);
            assert!((found.unwrap().total_ms - expected).abs() < 1e-9, "seed {seed}, broker {}", broker.node);
        }
    }
}
