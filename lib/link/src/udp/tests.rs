use futures::SinkExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio_util::codec::Framed;
use tokio_util::sync::CancellationToken;

use super::*;

async fn server() -> (UdpSocket, SocketAddr) {
    let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().unwrap();
    (server, address)
}

async fn echo(server: &UdpSocket) -> SocketAddr {
    let mut packet = [0; 64];
    let (length, from) = server.recv_from(&mut packet).await.unwrap();
    server.send_to(&packet[..length], from).await.unwrap();
    from
}

/// Pumps until `work` is done.
async fn during<T>(flows: &mut Flows, far: &mut DuplexStream, work: impl Future<Output = T>) -> T {
    let counts = Counts::default();
    tokio::select! {
        ended = flows.pump(far, &counts, Limits::default()) => panic!("{ended}"),
        done = work => done,
    }
}

#[tokio::test]
async fn each_flow_gets_its_own_answers() {
    let (server, target) = server().await;
    let (near, mut far) = duplex(1_024);
    let mut near = Framed::new(near, DatagramCodec);
    let mut flows = Flows::new(target);
    for flow in [7, 9, 7] {
        let datagram = Datagram { flow, payload: Bytes::from(format!("from {flow}")) };
        near.send(datagram.clone()).await.unwrap();
        during(&mut flows, &mut far, echo(&server)).await;
        assert_eq!(during(&mut flows, &mut far, near.next()).await.unwrap().unwrap(), datagram);
    }
    drop(near);
    assert!(matches!(flows.pump(&mut far, &Counts::default(), Limits::default()).await, Ended::Clean));
}

#[tokio::test]
async fn a_stalled_session_can_be_cut_and_continues_in_the_middle_of_frames_after_an_export() {
    let (server, target) = server().await;
    let (mut near, mut far) = duplex(2);
    let frame = b"\0\0\0\x07\0\x05hello";
    let mut replies = [0; 22];
    let mut flows = Flows::new(target);
    let counts = Counts::default();
    let cut = CancellationToken::new();
    let before = async {
        near.write_all(frame).await.unwrap();
        let source = echo(&server).await;
        near.read_exact(&mut replies[..3]).await.unwrap();
        near.write_all(&frame[..8]).await.unwrap();
        cut.cancel();
        source
    };
    let limits = Limits { cut: Some(&cut), ..Limits::default() };
    let (ended, source) = tokio::join!(flows.pump(&mut far, &counts, limits), before);
    assert!(matches!(ended, Ended::Cut));

    let (state, sockets) = flows.export().unwrap();
    assert!(Flows::import(&state, Vec::new()).is_err());
    flows = Flows::import(&state, sockets).unwrap();
    let after = async {
        near.write_all(&frame[8..]).await.unwrap();
        assert_eq!(echo(&server).await, source);
        near.read_exact(&mut replies[3..]).await.unwrap();
    };
    during(&mut flows, &mut far, after).await;
    assert_eq!(replies.to_vec(), frame.repeat(2));
}

#[tokio::test]
async fn the_client_hears_of_a_closed_port_once_all_addresses_were_tried() {
    let servers = [server().await, server().await];
    for (server, address) in &servers {
        // Keeps the port, but refuses other senders.
        server.connect(*address).await.unwrap();
    }
    let addresses = [servers[0].1, servers[1].1];
    let closed = ClosedPorts::default();
    let (near, mut far) = duplex(1_024);
    let mut near = Framed::new(near, DatagramCodec);
    let datagram = Datagram { flow: 7, payload: Bytes::from("hello") };

    let mut first = Flows::choose(&addresses, &closed).unwrap();
    near.send(datagram.clone()).await.unwrap();
    assert!(matches!(first.pump(&mut far, &Counts::default(), Limits::default()).await, Ended::First(_)));

    let mut second = Flows::choose(&addresses, &closed).unwrap();
    assert_eq!([first.target(), second.target()], addresses);
    near.send(datagram).await.unwrap();
    assert_eq!(during(&mut second, &mut far, near.next()).await.unwrap().unwrap().flow, 7 | REFUSED);
}
