//! Renewal of expired certificates by the holder of the old key.

use selvedge_broker_core::issuer::{BROKER_LIFETIME_MS, DEVICE_LIFETIME_MS};
use selvedge_broker_core::testing::member;
use selvedge_broker_web::testing::{OWNER, Server};
use selvedge_domain::command::{CaStep, RemoveBroker};
use selvedge_domain::rows::{Certificate, Workload};
use selvedge_domain::state::IndexKey;
use selvedge_domain::testing::{authority, change_ca};
use selvedge_proto::identity::{self, Kind};
use selvedge_proto::renewal::{PATH, Renewal};
use selvedge_proto::tls::{self, Identity};
use serde_json::{Value, json};

use super::csr_of;

const DAY_MS: u64 = 24 * 3_600_000;

pub(super) async fn workload(server: &Server) -> Identity {
    let secret = server.key(json!({ "kind": "workload", "name": "billing", "target": "billing" })).await;
    let (key, csr) = tls::new_key_and_csr().unwrap();
    let body = json!({ "secret": secret, "kind": "workload", "name": "billing", "csr": csr_of(&csr) });
    let enrolled = server.call("POST", "/enrol/v1", "", body).await.expect(201);
    let chain: String = enrolled["chain"].as_array().unwrap().iter().map(|pem| pem.as_str().unwrap()).collect();
    Identity::from_pem(&format!("{chain}{}", *key)).unwrap()
}

/// A renewal request signed with `old`, and the new key.
pub(super) fn request(old: &Identity) -> (String, Value) {
    let (key, csr) = tls::new_key_and_csr().unwrap();
    (key.to_string(), serde_json::to_value(Renewal::new(old, csr).unwrap()).unwrap())
}

async fn renewed(server: &Server, old: &Identity) -> Identity {
    let (key, body) = request(old);
    let answer = server.call("POST", PATH, "", body).await.expect(201);
    Identity::from_pem(&format!("{}{key}", answer["chain_pem"].as_str().unwrap())).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_can_be_renewed_with_a_new_key_for_30_days() {
    let server = Server::new().await;
    let old = workload(&server).await;
    server.broker.clock.advance(DEVICE_LIFETIME_MS + 29 * DAY_MS);
    let now_ms = server.context.cluster.now_ms();
    let kinds = [Kind::Workload];
    identity::peer(old.chain(), &server.context.anchors, &kinds, now_ms).unwrap_err();
    let new = renewed(&server, &old).await;
    let peer = identity::peer(new.chain(), &server.context.anchors, &kinds, now_ms).unwrap();
    let before = old.peer().unwrap();
    assert_eq!(peer.id, before.id);
    assert_ne!(peer.spki_sha256, before.spki_sha256);
    let row: Certificate = server.context.cluster.state().row(peer.serial.as_bytes()).unwrap();
    assert_eq!(row.key_sha256, peer.spki_sha256, "the new certificate is in the log");
    let record = server.records().into_iter().find(|record| record["action"] == "renew").unwrap();
    assert_eq!((&record["actor"], &record["outcome"]), (&json!(peer.id.to_string()), &json!("done")));

    server.broker.clock.advance(2 * DAY_MS);
    let refused = server.call("POST", PATH, "", request(&old).1).await.expect(403);
    assert!(refused["detail"].as_str().unwrap().contains("30 days"), "{refused}");
    // The renewed certificate can itself be renewed.
    renewed(&server, &new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_workload_cannot_renew_its_certificate() {
    let server = Server::new().await;
    let old = workload(&server).await;
    renewed(&server, &old).await;
    server.call("POST", "/api/v1/revoke", OWNER, json!({ "subject": "workload/billing" })).await.expect(200);
    let issued = server.context.cluster.state().rows::<Certificate>().count();
    let refused = server.call("POST", PATH, "", request(&old).1).await.expect(403);
    assert!(refused["detail"].as_str().unwrap().contains("revoked"), "{refused}");
    server.broker.clock.advance(DEVICE_LIFETIME_MS + DAY_MS);
    server.call("POST", PATH, "", request(&old).1).await.expect(403);
    let state = server.context.cluster.state();
    assert_eq!(state.rows::<Certificate>().count(), issued);
    assert!(state.find::<Workload>(IndexKey::name("billing")).unwrap().revoked);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_callers_and_forged_requests_cannot_renew() {
    let server = Server::new().await;
    let old = workload(&server).await;
    let (_, good) = request(&old);
    let mut swapped = good.clone();
    swapped["csr"] = request(&old).1["csr"].clone();
    let mut garbled = good.clone();
    garbled["certificate"] = json!("00");
    // Signed by this cluster's issuer, but for an identity that is not in the log.
    let (key, csr) = tls::new_key_and_csr().unwrap();
    let issuer = server.context.issuer.as_ref().unwrap();
    let unknown = issuer.issue(Kind::Workload, "1-999", &csr, server.context.cluster.now_ms()).unwrap();
    let unknown = Identity::from_pem(&format!("{}{}", unknown.chain_pem, *key)).unwrap();
    let foreign = workload(&Server::new().await).await;
    for (what, body, status) in [
        ("a request for another key than the signed one", swapped, 401),
        ("an invalid certificate", garbled, 401),
        ("another cluster", request(&foreign).1, 401),
        ("an unknown ID", request(&unknown).1, 403),
        ("an empty body", json!({}), 422),
        ("not hexadecimal", json!({ "certificate": "zz", "csr": "", "signature": "" }), 422),
    ] {
        let got = server.call("POST", PATH, "", body).await;
        assert_eq!(got.status.as_u16(), status, "{what}: {}", got.text);
    }
    assert!(
        server.records().iter().all(|record| record["action"] != "renew"),
        "unknown callers do not fill the journal"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_can_renew_its_certificate_until_it_is_removed() {
    let server = Server::new().await;
    let token = server.key(json!({ "kind": "broker", "name": "b2" })).await;
    let (key, csr) = tls::new_key_and_csr().unwrap();
    let body = json!({ "secret": token, "kind": "broker", "name": "b2", "csr": csr_of(&csr), "node": "77" });
    let joined = server.call("POST", "/enrol/v1", "", body).await.expect(201);
    let chain: String = joined["chain"].as_array().unwrap().iter().map(|pem| pem.as_str().unwrap()).collect();
    let old = Identity::from_pem(&format!("{chain}{}", *key)).unwrap();
    server.broker.clock.advance(BROKER_LIFETIME_MS + DAY_MS);
    let new = renewed(&server, &old).await;
    assert_eq!(new.peer().unwrap().id, old.peer().unwrap().id);
    let body = selvedge_domain::Body::RemoveBroker(RemoveBroker { node: 77 });
    server.as_owner(body).await;
    for identity in [&old, &new] {
        let refused = server.call("POST", PATH, "", request(identity).1).await.expect(403);
        assert!(refused["detail"].as_str().unwrap().contains("revoked"), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_authoritys_certificate_is_exchanged_only_if_the_log_has_it() {
    let server = Server::new().await;
    let honest = workload(&server).await;
    let peer = honest.peer().unwrap();
    let node = server.context.cluster.node().to_string();
    let now_ms = server.context.cluster.now_ms();
    let forge = |(kind, id): (Kind, &str)| member(&server.broker.issuer, kind, id, now_ms).0;
    let forged = [(Kind::Workload, peer.id.id()), (Kind::Broker, node.as_str())].map(forge);
    // The state drops the first authority before the anchors do.
    let dropped = change_ca(&server.context.cluster.state(), CaStep::Publish(authority(5)));
    server.as_owner(selvedge_domain::Body::ChangeCa(dropped)).await;
    for identity in &forged {
        server.call("POST", PATH, "", request(identity).1).await.expect(403);
        server.call("POST", "/login/v1/logout", "", json!({ "device": request(identity).1 })).await.expect(403);
    }
    renewed(&server, &honest).await;
    assert!(server.context.cluster.state().row::<Certificate>(peer.serial.as_bytes()).unwrap().renewed);
}
