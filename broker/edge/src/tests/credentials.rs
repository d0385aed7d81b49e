//! Credentials for servers, and the sessions that may be using them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use selvedge_broker_audit::Record;
use selvedge_broker_core::server_credentials;
use selvedge_domain::command::PutSealingKey;
use selvedge_domain::rows::SecretScope;
use selvedge_domain::spec::ServerKind;
use selvedge_domain::{Actor, Body, testing};
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::control::from_end::Message as FromE;
use selvedge_proto::control::{CredentialAnswer, CredentialRequest};
use selvedge_proto::tls;

use super::changes::set_time;
use super::fixture::*;
use crate::Ground as _;
use crate::registry::sessions::{Resolved, Session};

const LIFE: Duration = Duration::from_millis(selvedge_domain::policy::CREDENTIAL_LIFE_MS);

impl TestBroker {
    async fn put(&self, line: &str) {
        self.enforce(self.ground.apply(self.owner.clone(), testing::apply(testing::objects(line))).1).await;
    }

    async fn allow(&self, accounts: &str) {
        self.put(&format!(
            "{{kind: Policy, name: accounts, allow: {{users: [ann@demo.test], accounts: [{accounts}]}}}}"
        ))
        .await;
    }
}

impl Attached {
    async fn credential(&mut self, host: &str, account: &str) -> CredentialAnswer {
        let (host, account, csr) = (host.to_owned(), account.to_owned(), tls::new_key_and_csr().unwrap().1);
        self.send(FromE::CredentialRequest(CredentialRequest {
            request: 7,
            kind: "ssh".into(),
            host,
            port: 80,
            account,
            csr,
        }))
        .await;
        self.until(|message| if let FromB::CredentialAnswer(answer) = message { Some(answer.clone()) } else { None })
            .await
    }
}

async fn with_ssh() -> TestBroker {
    let broker = start_broker().await;
    let (ground, secrets) = (&broker.ground, &broker.edge.secrets);
    let seal = selvedge_broker_core::issuer::Seal::File(broker.dir.path().join("seal.key"));
    let own = selvedge_broker_core::secrets::SealingKey::load_or_make(broker.dir.path(), &seal).unwrap();
    ground.apply(Actor::BROKER, Body::PutSealingKey(PutSealingKey { public_key: own.public().to_vec() }));
    ground.apply(Actor::BROKER, Body::AddSecretKey(secrets.new_key(&ground.state(), SecretScope::Web).unwrap()));
    let key = server_credentials::new_key(secrets, &ground.state(), ServerKind::Ssh, "", ground.now_ms()).unwrap();
    ground.apply(broker.owner.clone(), Body::AddServerKey(key));
    broker
        .put("{kind: Segment, name: crm, hosts: [crm.internal], tcp: ['80'], connector_groups: [dc], credential: ssh}")
        .await;
    broker.allow("deploy, root").await;
    broker
}

#[tokio::test(flavor = "multi_thread")]
async fn a_credential_is_recorded_writes_nothing_and_ends_with_what_it_is_based_on() {
    let broker = with_ssh().await;
    let mut client = broker.attach(&broker.client, 1).await;
    let position = broker.ground.state().position();
    assert_eq!(u128::from(client.credential("crm.internal", "root").await.life_ms), LIFE.as_millis());
    assert_eq!(broker.ground.state().position(), position);
    assert!(broker.records().iter().any(|it| matches!(it, Record::CredentialIssued(it) if it.accounts == ["root"])));
    assert!(client.credential("crm.internal", "").await.refusal.contains("your accounts: deploy, root"));
    for host in ["hr.internal", "unknown.internal"] {
        assert_eq!(
            client.credential(host, "root").await,
            CredentialAnswer { request: 7, ..CredentialAnswer::default() }
        );
    }

    let end = selvedge_domain::end_date::text((broker.ground.now_ms() / 1_000 + 100) * 1_000);
    broker
        .put(&format!(
            "{{kind: Policy, name: accounts, expires: '{end}', allow: {{users: [ann@demo.test], accounts: [root]}}}}"
        ))
        .await;
    assert!((98_000..=100_000).contains(&client.credential("crm.internal", "root").await.life_ms));
    broker.ground.lease.store(false, Ordering::SeqCst);
    assert!(client.credential("crm.internal", "root").await.refusal.contains("no quorum"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_from_elsewhere_goes_on_only_if_no_account_is_withheld_and_its_address_is_not_denied() {
    let broker = with_ssh().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let _hop = open_echo(&broker, &mut client).await;
    let live = broker.edge.sessions.all().pop().unwrap();
    let goes_on = |address: &str| {
        let adopted = Session::new(1, live.caller.clone(), live.endpoint.clone(), None, live.started_ms, String::new());
        adopted.carried.store(true, Ordering::SeqCst);
        *adopted.resolved.lock() = Some(Resolved::Address(address.parse().unwrap()));
        broker.edge.judge(&adopted, &broker.ground.state()).is_ok()
    };
    broker.put("{kind: Segment, name: net, networks: [10.0.0.0/24], tcp: ['80'], connector_groups: [dc]}").await;
    broker.put("{kind: Policy, name: no, deny: {segments: [net], accounts: [root]}}").await;
    assert!(goes_on("10.9.0.1") && !goes_on("10.0.0.1"));
    for (condition, expected) in [("approved_within: 1h", true), ("network: [192.0.2.0/24]", false)] {
        let rule = format!("users: [ann@demo.test], accounts: [backup], when: {{{condition}}}");
        broker.put(&format!("{{kind: Policy, name: more, allow: {{{rule}}}}}")).await;
        assert_eq!(goes_on("10.9.0.1"), expected, "{condition}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn losing_an_account_ends_sessions_at_once_and_again_when_its_last_credential_has_expired() {
    let broker = with_ssh().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    broker.allow("deploy, root, backup").await;
    assert_eq!(broker.edge.session_count(), 1, "a gain ends nothing");
    broker.allow("deploy, root").await;
    assert!(drain(&mut hop).await.is_empty());

    // The second time is for servers whose clocks are behind.
    for wait in [LIFE, Duration::from_millis(selvedge_domain::policy::CLOCK_SKEW_MS)] {
        let mut hop = open_echo(&broker, &mut client).await;
        set_time(&broker, wait - Duration::from_secs(1)).await;
        assert_eq!(broker.edge.session_count(), 1);
        set_time(&broker, Duration::from_secs(1)).await;
        assert!(drain(&mut hop).await.is_empty());
    }
    let _hop = open_echo(&broker, &mut client).await;
    set_time(&broker, LIFE * 2).await;
    assert_eq!(broker.edge.session_count(), 1);
}
