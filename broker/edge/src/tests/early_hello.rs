//! A ClientHello that travels ahead of its hop, and the connector's early answer.

use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::control::from_end::Message as FromE;
use selvedge_proto::control::{Dial, DialAnswer, Open};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::hello::{Ticket, ticket_hello};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::fixture::*;

async fn hop(broker: &TestBroker, ticket: &Ticket) -> TcpStream {
    let mut hop = TcpStream::connect(broker.at).await.unwrap();
    hop.write_all(&ticket_hello("b1.demo.test", ticket)).await.unwrap();
    hop
}

/// Asks for sessions until one gets a parked hop, and returns its ticket and its dial.
async fn dial_parked(client: &mut Attached, connector: &mut Attached, hello: &[u8]) -> (Ticket, Dial) {
    loop {
        let ticket = client.ticket().await;
        let open = Open { host: "crm.internal".into(), port: 80, client_hello: hello.to_vec(), ..Open::default() };
        client.send(FromE::Open(Open { ticket: ticket.as_bytes().to_vec(), ..open })).await;
        let dial = connector.until(|it| if let FromB::Dial(dial) = it { Some(dial.clone()) } else { None }).await;
        if dial.parked {
            return (ticket, dial);
        }
        assert!(dial.client_hello.is_empty());
        answer(connector, dial, SessionCode::AppRefused).await;
        client.refusal().await;
    }
}

async fn answer(connector: &Attached, dial: Dial, code: SessionCode) {
    let answer = DialAnswer { session: dial.session, code: code as u32, ..DialAnswer::default() };
    connector.send(FromE::DialAnswer(answer)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hello_reaches_the_connector_before_its_hop_and_the_answer_only_an_admitted_client() {
    let broker = start_broker().await;
    let mut connector = broker.attach(&broker.connector, 1).await;
    let mut client = broker.attach(&broker.client, 1).await;
    for code in [SessionCode::Unspecified, SessionCode::NotAllowed] {
        let mut parked = hop(&broker, &connector.ticket().await).await;
        let (ticket, dial) = dial_parked(&mut client, &mut connector, b"hello").await;
        assert_eq!(dial.client_hello, b"hello");
        parked.write_all(b"!").await.unwrap();
        let mut own = hop(&broker, &ticket).await;
        answer(&connector, dial, code).await;
        if code == SessionCode::Unspecified {
            client.until(|message| matches!(message, FromB::Opened(_)).then_some(())).await;
            assert_eq!(own.read_u8().await.unwrap(), b'!');
        } else {
            client.refusal().await;
            assert!(drain(&mut own).await.is_empty());
        }
    }
    let _parked = hop(&broker, &connector.ticket().await).await;
    assert!(dial_parked(&mut client, &mut connector, &[0; 5_000]).await.1.client_hello.is_empty(), "too long");
}
