//! Which connector and which broker a principal's sessions take.

use std::collections::BTreeSet;

use selvedge_e2e::shop::{Shop, is_cut, session};
use selvedge_e2e::{said, wait};

use crate::survival::only_session;

#[test]
fn a_user_keeps_one_connector_and_path_names_it() {
    let mut shop = Shop::open(1);
    shop.deployment.connector("second", &["shop.internal"]);
    wait("both connectors", || shop.deployment.attachments().len() == 2);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let _open = [(); 16].map(|()| session(address));
    let used: BTreeSet<_> = shop.deployment.sessions().iter().map(|session| session["connector"].to_string()).collect();
    let port = shop.app.port().to_string();
    let path = shop.deployment.json(&[
        "path",
        "--user",
        "ann@test.example",
        "--host",
        "shop.internal",
        "--port",
        &port,
        "--json",
    ]);
    assert_eq!(used, [path["chosen"]["connector"].to_string()].into());
}

#[test]
fn a_segment_that_is_restricted_to_a_region_is_carried_only_there() {
    let mut shop = Shop::open(1);
    let segment = |more: &str| {
        format!(
            "{{kind: Region, name: there, latitude: 50, longitude: 9}}\n---\n{{kind: ConnectorGroup, name: here, region: there}}\n---\n\
             {{kind: Segment, name: shop, hosts: [shop.internal], tcp: ['{}'], connector_groups: [here], {more}}}",
            shop.app.port()
        )
    };
    let [restricted, unknown, unserved] = ["regions: [there]", "regions: [ther]", "regions: [here]"].map(segment);
    assert!(said(&shop.deployment.apply(&unknown)).contains("`ther`"));
    assert!(said(&shop.deployment.apply(&unserved)).contains("none of its connector groups"));
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let mut outside = session(address);
    assert!(shop.deployment.apply(&restricted).status.success());
    assert!(is_cut(&mut outside));
    assert!(shop.nc(&ann, "shop.internal", shop.app.port()).1.contains("unavailable"));

    shop.deployment.add_broker(2);
    let config = shop.deployment.path("b2.toml");
    std::fs::write(&config, std::fs::read_to_string(&config).unwrap().replace("\"here\"", "\"there\"")).unwrap();
    shop.deployment.join_broker(1);
    shop.deployment.start_broker(1);
    let _inside = session(address);
    assert_eq!(shop.deployment.broker_of(&only_session(&shop.deployment, false).0), "b2");
}

#[test]
fn sessions_use_a_preferred_region_for_as_long_as_it_has_a_connector() {
    let mut shop = Shop::open(1);
    let applied = shop.deployment.apply(&format!(
        "{{kind: Region, name: there, latitude: -33, longitude: 151}}\n---\n{{kind: ConnectorGroup, name: there, region: there}}\n---\n\
         {{kind: Segment, name: shop, hosts: [shop.internal], tcp: ['{}'], connector_groups: [here, there], preferred_regions: [there]}}",
        shop.app.port()
    ));
    assert!(applied.status.success(), "{}", said(&applied));
    shop.deployment.connector("far", &["shop.internal"]);
    shop.deployment.ok(&["connector", "move", "far", "--group", "there"]);
    wait("both connectors", || shop.deployment.attachments().len() == 2);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let open = session(address);
    assert_eq!(only_session(&shop.deployment, false).0["connector_name"], "far");
    drop(open);
    shop.deployment.stop("far");
    let _open = session(address);
    assert_eq!(only_session(&shop.deployment, false).0["connector_name"], "connector");
}
