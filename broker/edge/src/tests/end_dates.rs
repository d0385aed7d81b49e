//! End dates.

use std::time::Duration;

use selvedge_domain::Body;
use selvedge_domain::command::SetEndDate;
use selvedge_domain::rows::User;

use super::fixture::*;
use crate::Ground as _;

#[tokio::test(flavor = "multi_thread")]
async fn an_open_session_ends_at_its_users_end_date_without_a_write() {
    let broker = start_broker().await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    let user = broker.ground.state().rows::<User>().next().expect("the client's user").id();
    let set = SetEndDate { user, expires_ms: broker.ground.now_ms() + 1_000, ..SetEndDate::default() };
    broker.enforce(broker.ground.apply(broker.owner.clone(), Body::SetEndDate(set)).1).await;
    assert_eq!(broker.edge.session_count(), 1);
    broker.ground.pass(Duration::from_secs(1));
    assert!(drain(&mut hop).await.is_empty());
}
