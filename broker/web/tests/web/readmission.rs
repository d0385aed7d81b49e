//! Machines that return with a certificate that the state lacks, or that expired long ago.

use selvedge_broker_web::testing::{OWNER, Server};
use selvedge_proto::lineage::{Claim, RETURN_PATH, endorse};
use selvedge_proto::renewal::{PATH, Renewal};
use selvedge_proto::tls::{self, Identity};
use serde_json::{Value, json};

use super::renew::{request, workload};

/// A renewal that the log does not have, as after a restore.
fn unrecorded(server: &Server, old: &Identity) -> Identity {
    let (key, csr) = tls::new_key_and_csr().unwrap();
    let id = old.peer().unwrap().id;
    let issuer = server.context.issuer.as_ref().unwrap();
    let issued = issuer.issue(id.kind(), id.id(), &csr, server.context.cluster.now_ms()).unwrap();
    Identity::from_pem(&format!("{}{}", issued.chain_pem, *key)).unwrap()
}

fn claim(old: &Identity, new: &Identity) -> Value {
    let renewals = vec![endorse(old, &new.peer().unwrap()).unwrap()];
    json!(Claim { request: Renewal::new(new, Vec::new()).unwrap(), name: String::new(), renewals })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unrecorded_certificate_needs_a_chain_of_renewals_and_a_revocation_wins() {
    let server = Server::new().await;
    let old = workload(&server).await;
    let [new, unproven] = [(); 2].map(|()| unrecorded(&server, &old));
    server.call("POST", RETURN_PATH, "", claim(&unproven, &unproven)).await.expect(403);
    server.call("POST", RETURN_PATH, "", claim(&old, &new)).await.expect(200);
    server.call("POST", PATH, "", request(&new).1).await.expect(201);
    server.call("POST", PATH, "", request(&unproven).1).await.expect(403);
    assert_eq!(server.context.cluster.state().readmissions().len(), 1);

    server.call("POST", "/api/v1/revoke", OWNER, json!({ "subject": "workload/billing" })).await.expect(200);
    server.call("POST", RETURN_PATH, "", claim(&old, &unproven)).await.expect(403);
    let id = selvedge_broker_context::proof::request_id(&unproven.peer().unwrap().spki_sha256);
    server.call("POST", "/api/v1/readmit", OWNER, json!({ "request": id })).await.expect(404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_build_that_was_off_for_42_days_renews_once_it_is_readmitted() {
    let server = Server::new().await;
    let old = workload(&server).await;
    server.broker.clock.advance(42 * 86_400_000);
    // The jump has expired the lease, without which the API refuses administrators.
    let lease = server.context.cluster.lease();
    lease.changed().wait_for(|_| lease.open()).await.unwrap();
    let refused = server
        .call(
            "POST",
            selvedge_proto::lineage::RETURN_PATH,
            "",
            json!({ "request": request(&old).1, "name": "", "renewals": [] }),
        )
        .await
        .expect(403);
    assert!(refused["detail"].as_str().unwrap().contains("selvedge cluster readmit"), "{refused}");
    server.call("POST", PATH, "", request(&old).1).await.expect(403);
    let time = selvedge_domain::command::SetTime { time_ms: server.context.cluster.now_ms() + 30_000 };
    server.as_owner(selvedge_domain::Body::SetTime(time)).await;
    server.call("POST", "/api/v1/readmit", OWNER, json!({ "request": "billing" })).await.expect(404);
    let id = selvedge_broker_context::proof::request_id(&old.peer().unwrap().spki_sha256);
    server.call("POST", "/api/v1/readmit", OWNER, json!({ "request": id })).await.expect(200);
    server.call("POST", PATH, "", request(&old).1).await.expect(201);
}
