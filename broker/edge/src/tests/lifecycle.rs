//! Open sessions while their group or application is renamed and disabled.

use selvedge_domain::command::Apply;
use selvedge_domain::spec::{Edit, Kind};
use selvedge_domain::{Body, testing};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::fixture::*;

#[tokio::test(flavor = "multi_thread")]
async fn an_open_session_survives_a_rename_and_is_cut_by_disabling() {
    let broker = start_broker().await;
    let change = |body: Body| broker.ground.apply(broker.owner.clone(), body).1;
    let edit = |edit: Edit| change(Body::Apply(Apply { edits: vec![edit], ..Apply::default() }));
    let file = "{kind: Group, name: sales, users: [ann@demo.test]}\n---\n\
        {kind: Policy, name: crm, allow: {groups: [sales], segments: [crm]}}";
    broker.enforce(change(testing::apply(testing::objects(file)))).await;
    let _dialed = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    for (kind, name) in [(Kind::Group, "sales"), (Kind::Segment, "crm")] {
        let mut hop = open_echo(&broker, &mut client).await;
        assert!(broker.enforce(edit(Edit::rename(kind, name, "new"))).await.is_none(), "renaming {name} cuts nothing");
        hop.write_all(b"still").await.unwrap();
        hop.read_exact(&mut [0; 5]).await.unwrap();

        broker.enforce(edit(Edit::disable(kind, "new", true))).await;
        assert_eq!(broker.edge.session_count(), 0, "{name}");
        assert!(drain(&mut hop).await.is_empty());
        assert_eq!(client.ending().await, "access ended");
        broker.enforce(edit(Edit::disable(kind, "new", false))).await;
    }
}
