//! A rotation through the API. No driver runs, and the broker acknowledges a phase only when a test says so.

use selvedge_broker_core::issuer::{RootKey, Seal, Successor};
use selvedge_broker_core::secrets::SealingKey;
use selvedge_broker_web::testing::{OWNER, Server};
use selvedge_domain::command::{PutSealingKey, Subject};
use selvedge_domain::{Asker, Body};
use selvedge_proto::identity::{Authorities, Kind};
use selvedge_proto::tls;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
async fn each_phase_waits_for_a_running_broker_even_with_force() {
    let rotation = Rotation::prepare().await;
    let start = rotation.successor(None).await;
    let started = rotation.post("rotate", &start, 200).await;
    assert_eq!(started["phase"], "trust_both");
    assert_eq!(started["blocking"][0]["name"], "b1");
    assert_eq!(rotation.post("rotate", &start, 200).await, started, "a retry changes nothing");
    let new = &started["authorities"][0]["fingerprint"];
    let end = json!({ "fingerprint": new });
    for next in ["sign_new", "idle"] {
        rotation.post("finish", &json!({ "fingerprint": new, "force": true }), 409).await;
        rotation.acknowledge().await;
        assert_eq!(rotation.post("finish", &end, 200).await["phase"], next);
    }
    let finished = rotation.post("finish", &end, 200).await;
    assert_eq!(&finished["fingerprint"], new);
    assert_eq!(finished["authorities"][1]["state"], "retired");
    rotation.post("rollback", &end, 409).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_about_one_rotation_never_affects_the_next() {
    let rotation = Rotation::prepare().await;
    let first = rotation.post("rotate", &rotation.successor(None).await, 200).await;
    rotation.post("rotate", &rotation.successor(None).await, 409).await;
    let end = json!({ "fingerprint": first["authorities"][0]["fingerprint"] });
    assert_eq!(rotation.post("rollback", &end, 200).await["authorities"][0]["state"], "abandoned");
    rotation.post("finish", &end, 409).await;
    rotation.post("rotate", &rotation.successor(None).await, 200).await;
    rotation.post("rollback", &end, 409).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_api_refuses_an_emergency_and_a_malformed_successor() {
    let rotation = Rotation::prepare().await;
    rotation.post("rotate", &rotation.successor(Some(1)).await, 422).await;
    rotation.post("rotate", &json!({ "successor": "text" }), 422).await;
    assert_eq!(rotation.server.context.cluster.state().ca_revision(), 1);
}

struct Rotation {
    server: Server,
    sealing_key: SealingKey,
}

impl Rotation {
    async fn prepare() -> Self {
        let server = Server::new().await;
        let dir = tempfile::tempdir().unwrap();
        let sealing_key = SealingKey::load_or_make(dir.path(), &Seal::File(dir.path().join("seal.key"))).unwrap();
        let publish = Body::PutSealingKey(PutSealingKey { public_key: sealing_key.public().to_vec() });
        server.context.cluster.propose(Asker::BROKER, publish, None).await.unwrap();
        Self { server, sealing_key }
    }

    async fn successor(&self, compromised_since_ms: Option<u64>) -> Value {
        let mut export = self.server.call("GET", "/api/v1/ca/export", OWNER, None).await.expect(200);
        let history: Authorities = serde_json::from_value(export["history"].take()).unwrap();
        let root = RootKey::generate().unwrap();
        let now_ms = self.server.context.cluster.now_ms();
        json!({ "successor": Successor::new(&history, None, Some(&root), compromised_since_ms, now_ms).unwrap() })
    }

    async fn post(&self, action: &str, body: &Value, status: u16) -> Value {
        self.server.call("POST", &format!("/api/v1/ca/{action}"), OWNER, body.clone()).await.expect(status)
    }

    /// Does what a broker does when the CA changes.
    async fn acknowledge(&self) {
        let cluster = &self.server.context.cluster;
        let issuer = &self.server.broker.issuer;
        let ca = cluster.state().ca().unwrap();
        issuer.follow(&ca, Some(&self.sealing_key)).unwrap();
        let (_, csr) = tls::new_key_and_csr_knowing(ca.newest_serial).unwrap();
        let issued = issuer.issue(Kind::Broker, &cluster.node().to_string(), &csr, cluster.now_ms()).unwrap();
        let body = issued.command(Subject::Broker(cluster.node()), None);
        cluster.propose(Asker::BROKER, body, None).await.unwrap();
    }
}
