//! What the peer port refuses, with which code, and that the cluster continues.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use selvedge_cluster::restore::Source;
use selvedge_cluster::{ENTRIES_IN_FLIGHT_MAX, HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, RAFT_MESSAGE_BYTES_MAX};
use selvedge_domain::command::{
    AddSecretKey, CaStep, ChangeCa, EmergencyRotation, PutBroker, PutSealingKey, RecoverFromTheft, Suspects,
};
use selvedge_domain::decide::VERSION;
use selvedge_domain::rows::{CaAuthority, KeyShare, SecretScope};
use selvedge_domain::{Actor, Asker, Body, Command, Id, RejectedCode};
use selvedge_proto::identity::Role;
use selvedge_proto::peer as wire;
use selvedge_proto::peer::change_reply::Result as Reply;
use selvedge_proto::peer::change_request::Change;
use selvedge_proto::peer::peer_client::PeerClient;
use selvedge_proto::peer::raft_client::RaftClient;
use selvedge_proto::tls::{self, Identity, NotBefore};
use selvedge_storage::engine::mem::Moment;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};

use crate::brokers::{
    Authority, Broker, CLUSTER_ID, HAND_OVER, OWNER, PATIENCE, Setup, TRUST_DOMAIN, leader_of, token, until, within,
};
use crate::crash;
use crate::links::Links;
use crate::restore;

/// A caller at a broker's peer port, with any certificate and any claim.
#[derive(Clone)]
struct Stranger {
    channel: Channel,
    cluster: [u8; 16],
    node: u64,
    epoch: u32,
}

/// Connects to a broker's peer port with a certificate.
fn dialer(
    to: &Broker,
    authority: &Authority,
    identity: &Identity,
) -> impl Fn() -> BoxFuture<'static, io::Result<TokioIo<TlsStream<TcpStream>>>> + Clone + use<> {
    let config = tls::peer_client(identity, &authority.anchors, None, NotBefore::judged(), &tls::system_time());
    let (connector, address) = (TlsConnector::from(Arc::new(config.unwrap())), to.address.clone());
    move || {
        let (connector, address) = (connector.clone(), address.clone());
        async move {
            let stream = TcpStream::connect(address).await?;
            connector.connect("127.0.0.1".try_into().unwrap(), stream).await.map(TokioIo::new)
        }
        .boxed()
    }
}

impl Stranger {
    fn new(to: &Broker, authority: &Authority, identity: &Identity, node: u64) -> Self {
        let dial = dialer(to, authority, identity);
        let connect = move |_| dial();
        let channel = Endpoint::from_static("http://broker").connect_with_connector_lazy(tower::service_fn(connect));
        Self { channel, cluster: CLUSTER_ID, node, epoch: 1 }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert("selvedge-cluster", hex(&self.cluster).parse().unwrap());
        metadata.insert("selvedge-node", MetadataValue::from(self.node));
        metadata.insert("selvedge-epoch", MetadataValue::from(self.epoch));
        request.set_timeout(Duration::from_secs(10));
        request
    }

    async fn clock(&self) -> Result<(), tonic::Status> {
        PeerClient::new(self.channel.clone()).clock(self.request(wire::ClockRequest {})).await.map(drop)
    }

    fn raft(&self) -> RaftClient<Channel> {
        RaftClient::new(self.channel.clone()).max_encoding_message_size(usize::MAX)
    }

    async fn greet(&self) {
        self.raft().greet(self.request(wire::GreetRequest::default())).await.unwrap();
    }

    /// Returns the answer after a greeting. A caller that is not a member is soon forgotten, and greets again.
    async fn greeted<T>(&self, ask: impl AsyncFn() -> Result<T, tonic::Status>) -> Result<T, tonic::Status> {
        loop {
            self.greet().await;
            match ask().await {
                Err(status) if status.message() == "these two brokers have not met" => {}
                answer => return answer,
            }
        }
    }

    /// The answer to a single append.
    async fn append(&self, request: wire::AppendRequest) -> Result<wire::AppendReply, tonic::Status> {
        let replies = self.raft().append(self.request(tokio_stream::iter([request]))).await?;
        replies.into_inner().message().await.map(|reply| reply.expect("each request is answered"))
    }

    /// Claims that a broker has lost a vote and an entry, and that the caller has both.
    async fn claim(&self, term: u64, index: u64) -> Result<(), tonic::Status> {
        let vote = Some(wire::Vote { term, node: self.node, committed: false });
        let last = Some(wire::LogId { term, node: self.node, index });
        let greeting = wire::GreetRequest {
            own: Some(wire::Standing { vote, last, ..wire::Standing::default() }),
            of_you: Some(wire::Memory { vote, acked: last }),
        };
        self.raft().greet(self.request(greeting)).await.map(drop)
    }
}

fn change(change: Change, credential: &str) -> wire::ChangeRequest {
    wire::ChangeRequest { change: Some(change), credential: credential.to_owned() }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn refusal<T: std::fmt::Debug>(result: Result<T, tonic::Status>, code: Code, says: &str) {
    let status = result.unwrap_err();
    assert_eq!(status.code(), code, "{status}");
    assert!(status.message().contains(says), "{status}");
}

async fn goes_on(brokers: &[Broker], name: &str) {
    brokers[leader_of(brokers).await].create_token(name).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_must_be_for_this_cluster_and_epoch_and_from_the_certificates_node() {
    let setup = Setup::new();
    let brokers = [setup.first().await];
    let member = setup.authority.broker(77);
    let honest = Stranger::new(&brokers[0], &setup.authority, &member, 77);
    honest.clock().await.unwrap();
    let denied = Code::PermissionDenied;
    refusal(Stranger { cluster: [8; 16], ..honest.clone() }.clock().await, denied, "another cluster");
    refusal(Stranger { epoch: 9, ..honest.clone() }.clock().await, denied, "another epoch");
    refusal(Stranger { node: brokers[0].node, ..honest.clone() }.clock().await, denied, "match its certificate");
    let unsaid = PeerClient::new(honest.channel.clone()).clock(wire::ClockRequest {}).await;
    refusal(unsaid, denied, "identify its caller");
    // By its certificate it is a broker, but it was never enrolled.
    let join = wire::JoinRequest { address: "127.0.0.1:9".to_owned(), version: VERSION };
    let reply = PeerClient::new(honest.channel.clone()).join(honest.request(join)).await.unwrap().into_inner();
    let Some(wire::change_reply::Result::Later(why) | wire::change_reply::Result::Failed(why)) = reply.result else {
        panic!("it joined");
    };
    assert!(why.contains("never enrolled"), "{why}");
    assert_eq!(brokers[0].cluster.status().members.len(), 1);
    goes_on(&brokers, "after").await;
}

/// Adds member 77. Returns an emergency rotation, and a proposal of a sealing key in that member's name.
async fn prepare_emergency(leader: &Broker) -> (Body, wire::ProposeRequest) {
    let cluster = &leader.cluster;
    let member = PutBroker { node: 77, name: "member".to_owned(), peer: String::new(), ..leader.description() };
    cluster.propose(leader.owner(), Body::PutBroker(member), None).await.unwrap();
    let step = Some(CaStep::Publish(CaAuthority::default()));
    let publish = Body::ChangeCa(ChangeCa { document: vec![1], step, ..ChangeCa::default() });
    cluster.propose(Asker::BROKER, publish, None).await.unwrap();
    let shares = vec![KeyShare { node: leader.node, sealed: vec![1], sealing_key: vec![2; 32] }];
    let secret_key = |scope: SecretScope| AddSecretKey { scope: scope as i32, number: 1, shares: shares.clone() };
    let rotation = Some(Box::new(EmergencyRotation {
        expect_revision: cluster.state().ca_revision(),
        successor: CaAuthority {
            serial: 1,
            own_expires_ms: u64::MAX,
            shares: shares.clone(),
            ..CaAuthority::default()
        },
        document: vec![2],
        sealing_key: vec![2; 32],
        secret_keys: SecretScope::ALL.map(secret_key).into(),
        owner_sha256: vec![40; 32],
        kept_sha256: Suspects::default().kept_sha256(&cluster.state()),
        ..EmergencyRotation::default()
    }));
    let body = Body::PutSealingKey(PutSealingKey { public_key: vec![6; 32] });
    let command = Command { actor: Actor::BROKER, proposer: 77, dedupe: None, body };
    let request = wire::ProposeRequest { command: command.encode().into(), credential: String::new() };
    (Body::RecoverFromTheft(RecoverFromTheft { stolen: Vec::new(), rotation }), request)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_applies_an_emergency_rotation_before_it_accepts_commands() {
    let (mut setup, links) = (Setup::new(), Links::default());
    setup.links = Some(links.clone());
    let hosts = crash::voters(&setup, &links, 2).await;
    let (old, new) = (&hosts[0].broker, &hosts[1].broker);
    let (recovery, request) = prepare_emergency(old).await;
    until("both know the member", || new.cluster.state().position() == old.cluster.state().position()).await;
    let impostor = Stranger::new(new, &setup.authority, &setup.authority.broker(77), 77);
    impostor.clock().await.unwrap();

    // Nothing is applied there until the sender is dropped.
    let (let_write, held) = std::sync::mpsc::sync_channel::<()>(0);
    hosts[1]
        .state
        .set_trap(Moment::Before, &hosts[1].log, move |_| tokio::task::block_in_place(|| held.recv().is_ok()));
    old.cluster.propose(Asker::BROKER, recovery, None).await.unwrap();
    old.cluster.hand_over(Some(new.node)).await.unwrap();
    // A broker whose disk hangs for long stops, so a slow machine continues without the change of leader.
    within(Duration::from_secs(1), || new.cluster.leads()).await;
    let mut peer = PeerClient::new(impostor.channel.clone());
    drop(tokio::time::timeout(Duration::from_millis(300), peer.propose(impostor.request(request))).await);
    drop(let_write);

    let last = Body::PutSealingKey(PutSealingKey { public_key: vec![7; 32] });
    until("there is a leader", || old.cluster.leads() || new.cluster.leads()).await;
    let leader = if new.cluster.leads() { new } else { old };
    leader.cluster.propose(Asker::BROKER, last, None).await.unwrap();
    assert!(leader.cluster.state().broker(77).unwrap().sealing_key.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn no_command_sent_with_the_old_keys_follows_an_emergency_rotation() {
    let setup = Setup::new();
    let leader = setup.first().await;
    let cluster = &leader.cluster;
    let (recovery, request) = prepare_emergency(&leader).await;
    // Nothing updates the anchors here, so the connection stays open and only the leader's check stands in the way.
    let impostor = Stranger::new(&leader, &setup.authority, &setup.authority.broker(77), 77);
    let keep_proposing = || async {
        let mut is_last = false;
        while !is_last {
            is_last = cluster.state().ca().unwrap().compromised_below > 0;
            PeerClient::new(impostor.channel.clone()).propose(impostor.request(request.clone())).await.unwrap();
        }
    };
    let has_key = || !cluster.state().broker(77).unwrap().sealing_key.is_empty();
    let rotate = async {
        until("the impostor's key is published", has_key).await;
        cluster.propose(Asker::BROKER, recovery, None).await.unwrap();
    };
    tokio::join!(rotate, keep_proposing(), keep_proposing(), keep_proposing());
    assert!(!has_key());
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_of_anything_but_a_broker_fail_the_handshake() {
    let setup = Setup::new();
    let brokers = [setup.first().await];
    let node = brokers[0].node;
    let other = Authority::new(CLUSTER_ID);
    let broker_id = format!("spiffe://{TRUST_DOMAIN}/broker/{node}");
    let table = [
        ("a client", setup.authority.certify(Role::Clients, &format!("spiffe://{TRUST_DOMAIN}/client/1-1"))),
        ("a connector", setup.authority.certify(Role::Connectors, &format!("spiffe://{TRUST_DOMAIN}/connector/1-1"))),
        ("a broker signed by the clients' intermediate", setup.authority.certify(Role::Clients, &broker_id)),
        ("another cluster's broker", other.broker(node)),
        (
            "a broker without a node ID",
            setup.authority.certify(Role::Brokers, &format!("spiffe://{TRUST_DOMAIN}/broker/x")),
        ),
    ];
    for (what, identity) in table {
        let error = Stranger::new(&brokers[0], &setup.authority, &identity, node).clock().await;
        // The connection ends before the call, or during it.
        let code = error.expect_err(what).code();
        assert!(matches!(code, Code::Unavailable | Code::Unknown | Code::Cancelled), "{what}: {code}");
    }
    let mut stream = TcpStream::connect(&brokers[0].address).await.unwrap();
    let noise: Vec<u8> = (0..4_096_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    stream.write_all(&noise).await.unwrap();
    let mut answer = Vec::new();
    // At most an alert comes back before the connection is closed.
    let _ = stream.read_to_end(&mut answer).await;
    assert!(answer.len() < 64, "{answer:?}");
    goes_on(&brokers, "after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_host_does_not_keep_others_out() {
    let setup = Setup::new();
    let brokers = [setup.first().await];
    let mut silent = Vec::new();
    for _ in 0..2 * HANDSHAKES_MAX {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        silent.push(socket.connect(brokers[0].address.parse().unwrap()).await.unwrap());
    }
    let honest = Stranger::new(&brokers[0], &setup.authority, &setup.authority.broker(77), 77);
    // The silent connections time out only after this.
    tokio::time::timeout(HANDSHAKE_TIMEOUT, honest.clock()).await.expect("it is answered").unwrap();
    drop(silent);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_broker_gets_no_answers() {
    let setup = Setup::new();
    let brokers = setup.voters(3).await;
    let leader = leader_of(&brokers).await;
    let gone = &brokers[(leader + 1) % 3];
    let call = |to| Stranger::new(to, &setup.authority, &setup.authority.broker(gone.node), gone.node);
    let caller = call(&brokers[leader]);
    caller.clock().await.unwrap();
    let mut peer = PeerClient::new(caller.channel.clone());
    let from = wire::EventsRequest { epoch: 0, from_seq: 1 };
    let mut events = peer.events(caller.request(from)).await.unwrap().into_inner();
    events.message().await.unwrap().expect("it receives earlier events");
    let (_frames, to_write) = mpsc::channel(1);
    let proposals = caller.request(ReceiverStream::new(to_write));
    let mut answers = peer.propose_stream(proposals).await.unwrap().into_inner();
    let third = &brokers[(leader + 2) % 3];
    let at_third = call(third);
    // A follower names the leader and forwards nothing: a command is forwarded at most once.
    let command = Command::new(Actor::BROKER, gone.node, None, Body::Tick(())).encode().into();
    let propose = at_third.request(wire::ProposeRequest { command, credential: String::new() });
    let passed = PeerClient::new(at_third.channel.clone()).propose(propose).await.unwrap().into_inner();
    let Some(wire::propose_reply::Result::NotLeader(not)) = passed.result else { panic!("{passed:?}") };
    assert_eq!(not.leader, brokers[leader].node);
    at_third.greet().await;
    let (_appends, to_write) = mpsc::channel(1);
    let requests = at_third.request(ReceiverStream::new(to_write));
    let mut replies = at_third.raft().append(requests).await.unwrap().into_inner();

    brokers[leader].remove(gone.node).await;
    // Its open streams end: it neither receives nor sends anything more.
    let cut = async {
        while let Ok(Some(_)) = events.message().await {}
        answers.message().await.expect_err("the stream of proposals is cut");
        replies.message().await.expect_err("the stream of appends is cut");
    };
    tokio::time::timeout(PATIENCE, cut).await.expect("all streams end");
    // If it comes back, it is told why.
    let caller = call(&brokers[leader]);
    refusal(caller.clock().await, Code::PermissionDenied, "removed");
    let propose = caller.request(wire::ProposeRequest::default());
    let proposed = PeerClient::new(caller.channel.clone()).propose(propose).await;
    refusal(proposed, Code::PermissionDenied, "removed");
    refusal(caller.raft().vote(caller.request(wire::VoteRequest::default())).await, Code::PermissionDenied, "removed");
    brokers[leader].create_token("after").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_joined_after_the_state_this_epoch_began_from_gets_no_answers() {
    /// In the year after the tests' certificates were signed, according to the certificates.
    const EPOCH: u32 = 200_000_000;
    let setup = Setup::new();
    let broker = setup.first().await;
    let files = TempDir::new().unwrap();
    let file = files.path().join("state.snapshot");
    broker.cluster.save_snapshot(file.clone()).await.unwrap();
    // A broker that joined and was removed after the snapshot has no row in the next epoch.
    let late = Stranger::new(&broker, &setup.authority, &setup.authority.broker(77), 77);
    late.clock().await.unwrap();
    drop(restore::stopped(broker).await);
    let next = setup.start(restore::begin_at(Source::snapshot(&file).unwrap(), EPOCH).0).await;
    next.register().await;
    for epoch in [0, EPOCH] {
        let late = Stranger::new(&next, &setup.authority, &setup.authority.broker(77), 77);
        refusal(Stranger { epoch, ..late }.clock().await, Code::PermissionDenied, "earlier epoch");
    }
    next.create_token("without it").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_membership_is_changed_with_an_owners_credential_and_not_with_a_brokers_certificate() {
    let setup = Setup::new();
    let brokers = setup.voters(3).await;
    let learner = setup.start(TempDir::new().unwrap()).await;
    brokers[0].enrol(&learner).await;
    learner.cluster.join(std::slice::from_ref(&brokers[0].address), &learner.address).await.unwrap();
    learner.register().await;
    brokers[0].create_token("auditor").await.unwrap();
    let leader = leader_of(&brokers).await;
    let (taken, other) = (&brokers[(leader + 1) % 3], &brokers[(leader + 2) % 3]);
    let members = || brokers[leader].cluster.status().members.iter().map(|at| (at.node, at.voter)).collect::<Vec<_>>();
    let before = members();
    let caller = Stranger::new(&brokers[leader], &setup.authority, &setup.authority.broker(taken.node), taken.node);
    let mut peer = PeerClient::new(caller.channel.clone());
    for wanted in [
        Change::Promote(learner.node),
        Change::Remove(other.node),
        Change::TransferLeader(taken.node),
        Change::TransferLeader(0),
    ] {
        for (credential, code) in [
            ("", RejectedCode::Forbidden),
            ("a guess", RejectedCode::Unauthenticated),
            ("auditor", RejectedCode::Forbidden),
        ] {
            let reply = peer.change(caller.request(change(wanted.clone(), credential))).await.unwrap().into_inner();
            let Some(Reply::Refused(refused)) = reply.result else { panic!("{wanted:?} by `{credential}`: {reply:?}") };
            assert_eq!(refused.code, code as i32, "{wanted:?} by `{credential}`: {}", refused.message);
        }
    }
    assert_eq!((members(), leader_of(&brokers).await), (before, leader));
    // The same calls succeed with an owner's credential.
    let reply = peer.change(caller.request(change(Change::Promote(learner.node), OWNER))).await.unwrap().into_inner();
    assert!(matches!(reply.result, Some(Reply::Done(_))), "{reply:?}");
    let begun = Instant::now();
    while !within(HAND_OVER, || taken.cluster.leads()).await {
        assert!(begun.elapsed() < PATIENCE, "it does not lead");
        let moved = peer.change(caller.request(change(Change::TransferLeader(taken.node), OWNER))).await;
        assert!(matches!(moved.unwrap().into_inner().result, Some(Reply::Done(_))));
    }
    assert_eq!(voters(taken), 4);
}

/// Repeats a claim until it no longer has any effect.
async fn come_to_nothing(taken: Stranger) {
    let begun = std::time::Instant::now();
    while let Err(status) = taken.claim(1_000, 1_000_000).await {
        assert!(begun.elapsed() < PATIENCE, "{status}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_single_broker_can_stop_others_by_claiming_that_they_lost_data() {
    let setup = Setup::new();
    let mut brokers = setup.voters(3).await;
    let leader = leader_of(&brokers).await;
    let taken = brokers.remove((leader + 1) % 3);
    let taken_in = |to: &Broker| Stranger::new(to, &setup.authority, &setup.authority.broker(taken.node), taken.node);
    for to in &brokers {
        // A caller that is not a member, and a voter whose real broker vouches for this one when they meet.
        let stranger = Stranger::new(to, &setup.authority, &setup.authority.broker(77), 77);
        stranger.claim(1_000, 1_000_000).await.unwrap();
        come_to_nothing(taken_in(to)).await;
    }
    goes_on(&brokers, "meanwhile").await;
    // Brokers that have not met it since they started find out by themselves that the claim is unfounded.
    taken.cluster.stop().await;
    let mut left = Vec::new();
    for broker in brokers {
        left.push(broker.restart(&setup).await);
    }
    leader_of(&left).await;
    for to in &left {
        refusal(taken_in(to).claim(1_000, 1_000_000).await, Code::FailedPrecondition, "SE0113");
        come_to_nothing(taken_in(to)).await;
    }
    let other = left.iter().position(|broker| !broker.cluster.leads()).unwrap_or(0);
    let to = left[other].node;
    // They can still elect each other.
    left[1 - other].cluster.hand_over(Some(to)).await.unwrap();
    until("the other leads", || left[other].cluster.leads()).await;
    left[other].create_token("after").await.unwrap();
    until("both have it", || left.iter().all(|broker| broker.has_token("after"))).await;
}

fn voters(broker: &Broker) -> usize {
    broker.cluster.status().members.iter().filter(|member| member.voter).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn raft_calls_are_in_the_callers_own_name_of_its_own_term_and_bounded() {
    let setup = Setup::new();
    let brokers = setup.voters(3).await;
    let leader = leader_of(&brokers).await;
    let (to, follower) = (&brokers[(leader + 1) % 3], &brokers[(leader + 2) % 3]);
    let caller = Stranger::new(to, &setup.authority, &setup.authority.broker(follower.node), follower.node);
    caller.greet().await;
    let status = to.cluster.status();
    let (term, last) = (status.term, status.last_log.unwrap());
    let vote = |term, node| wire::Vote { term, node, committed: true };
    let append = |vote, term, data: usize| wire::AppendRequest {
        vote: Some(vote),
        prev: None,
        entries: vec![wire::Entry {
            id: Some(wire::LogId { term, node: follower.node, index: 0 }),
            payload: Some(wire::entry::Payload::Normal(vec![0; data].into())),
        }],
        leader_commit: None,
    };
    // In another broker's name: a follower repeats what the leader sent.
    let replayed = caller.append(append(vote(term, brokers[leader].node), term, 0)).await;
    refusal(replayed, Code::PermissionDenied, "another node");
    // The leader itself repeats what it sent at the beginning: nothing goes back.
    let leads = brokers[leader].node;
    let again = Stranger::new(to, &setup.authority, &setup.authority.broker(leads), leads);
    let first = wire::AppendRequest { vote: Some(vote(term, leads)), ..Default::default() };
    let held = again.greeted(async || again.append(first.clone()).await).await.unwrap();
    assert!(matches!(held.result, Some(wire::append_reply::Result::Held(_))), "{held:?}");
    assert!(to.cluster.status().last_log >= Some(last) && to.cluster.status().applied >= status.applied);
    // The caller's own vote, from a term that has ended.
    let stale = caller.append(append(vote(0, follower.node), 0, 0)).await.unwrap();
    assert!(matches!(stale.result, Some(wire::append_reply::Result::HigherVote(_))), "{stale:?}");
    // With a gap before them.
    let mut hole = append(vote(term, follower.node), term, 0);
    hole.entries[0].id.as_mut().unwrap().index = last + 10;
    refusal(caller.append(hole).await, Code::InvalidArgument, "not consecutive");
    // Entries and snapshots of a later term than the vote sent with them.
    let beyond = caller.append(append(vote(term, follower.node), term + 1, 0)).await;
    refusal(beyond, Code::InvalidArgument, "later term");
    let head = wire::SnapshotHead {
        vote: Some(vote(term, follower.node)),
        last: Some(wire::LogId { term: term + 1, node: follower.node, index: last + 100 }),
        membership: None,
    };
    let chunk = wire::SnapshotChunk { head: Some(head), data: vec![0; 100] };
    let snapshot = caller.raft().snapshot(caller.request(tokio_stream::iter([chunk]))).await;
    refusal(snapshot, Code::InvalidArgument, "later term");
    let headless = wire::SnapshotChunk { head: None, data: vec![0; 100] };
    let snapshot = caller.raft().snapshot(caller.request(tokio_stream::iter([headless]))).await;
    refusal(snapshot, Code::InvalidArgument, "has no head");
    // More than fits into one call.
    let mut long = append(vote(term, follower.node), term, 1 << 20);
    for index in 1..=2 {
        long.entries.push(long.entries[0].clone());
        long.entries.last_mut().unwrap().id.as_mut().unwrap().index = index;
    }
    refusal(caller.append(long).await, Code::InvalidArgument, "the entries exceed");
    let large = append(vote(term, follower.node), term, selvedge_domain::entry::UNSPLIT_BYTES_MAX + 100);
    refusal(caller.append(large).await, Code::InvalidArgument, "the entries exceed");
    let vast = append(vote(term, follower.node), term, RAFT_MESSAGE_BYTES_MAX + 1);
    refusal(caller.append(vast).await, Code::OutOfRange, "");
    // None of this has affected any broker.
    assert_eq!(to.cluster.status().term, term);
    assert_eq!(leader_of(&brokers).await, leader);
    goes_on(&brokers, "after").await;
    until("all have it", || brokers.iter().all(|broker| broker.has_token("after"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_without_the_role_cannot_lead_whatever_its_term() {
    let setup = Setup::new();
    let brokers = setup.voters(3).await;
    let edge = PutBroker { node: 77, name: "edge".to_owned(), roles: vec![4], ..brokers[0].description() };
    brokers[0].cluster.propose(brokers[0].owner(), Body::PutBroker(edge), None).await.unwrap();
    until("all know it", || brokers.iter().all(|broker| broker.cluster.state().broker(77).is_some())).await;
    let leader = leader_of(&brokers).await;
    let term = brokers[leader].cluster.status().term;
    for to in &brokers {
        let caller = Stranger::new(to, &setup.authority, &setup.authority.broker(77), 77);
        let vote = |committed| Some(wire::Vote { term: term + 1, node: 77, committed });
        let append = wire::AppendRequest { vote: vote(true), ..Default::default() };
        let appended = caller.greeted(async || caller.append(append.clone()).await).await;
        refusal(appended, Code::PermissionDenied, "role `voter`");
        let ask = wire::VoteRequest { vote: vote(false), ..Default::default() };
        let voted = caller.greeted(async || caller.raft().vote(caller.request(ask)).await).await;
        refusal(voted, Code::PermissionDenied, "role `voter`");
    }
    goes_on(&brokers, "after").await;
    assert_eq!((leader_of(&brokers).await, brokers[leader].cluster.status().term), (leader, term));
}

#[tokio::test(flavor = "multi_thread")]
async fn before_the_cluster_is_initialised_calls_return_nothing() {
    let setup = Setup::new();
    let empty = setup.start(TempDir::new().unwrap()).await;
    let caller = Stranger::new(&empty, &setup.authority, &setup.authority.broker(77), 77);
    let mut peer = PeerClient::new(caller.channel.clone());
    caller.clock().await.unwrap();
    peer.propose(caller.request(wire::ProposeRequest::default())).await.unwrap_err();
    let read = peer.read_index(caller.request(wire::ReadIndexRequest { for_lease: true })).await.unwrap().into_inner();
    assert!(!matches!(read.result, Some(wire::read_index_reply::Result::Index(_))), "{read:?}");
    let remove = change(Change::Remove(empty.node), "");
    let changed = peer.change(caller.request(remove)).await.unwrap().into_inner();
    assert!(!matches!(changed.result, Some(wire::change_reply::Result::Done(_))), "{changed:?}");
    assert!(!empty.cluster.lease().open());
    assert!(empty.cluster.state().cluster().is_none());
    empty.cluster.initialize(crate::brokers::init(setup.cluster_id)).await.unwrap();
    empty.register().await;
    empty.create_token("after").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_members_get_a_lease_because_only_they_are_waited_for() {
    let setup = Setup::new();
    let broker = setup.first().await;
    until("it holds a lease", || broker.cluster.lease().open()).await;
    let caller = Stranger::new(&broker, &setup.authority, &setup.authority.broker(77), 77);
    let mut peer = PeerClient::new(caller.channel.clone());
    for for_lease in [false, true] {
        let read = peer.read_index(caller.request(wire::ReadIndexRequest { for_lease })).await.unwrap().into_inner();
        let given = matches!(read.result, Some(wire::read_index_reply::Result::Index(_)));
        assert_eq!(given, !for_lease, "{read:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_holders_are_reported_only_after_everything_committed_is_applied() {
    let (setup, host) = crash::alone().await;
    let caller = Stranger::new(&host.broker, &setup.authority, &setup.authority.broker(77), 77);
    let ask = || async {
        let reply = PeerClient::new(caller.channel.clone()).holders(caller.request(wire::HoldersRequest {})).await;
        assert!(matches!(reply.unwrap().into_inner().result, Some(wire::holders_reply::Result::Holders(_))));
    };
    let (let_write, held) = std::sync::mpsc::sync_channel::<()>(0);
    let writes = Arc::new(AtomicUsize::new(0));
    let writing = writes.clone();
    host.state.set_trap(Moment::Before, &host.log, move |_| {
        writing.fetch_add(1, Ordering::SeqCst);
        // Returns when the other side is dropped.
        tokio::task::block_in_place(|| held.recv().is_ok())
    });
    // Until an entry's events are written, neither it nor anything after it is applied.
    let propose = |name: &'static str| {
        let (cluster, owner) = (host.broker.cluster.clone(), host.broker.owner());
        tokio::spawn(async move { cluster.propose(owner, token(name), None).await })
    };
    let first = propose("first");
    until("events are being written", || writes.load(Ordering::SeqCst) > 0).await;
    let second = propose("second");
    let applied = || host.broker.cluster.status().applied.unwrap();
    let committed = async {
        let request = wire::ReadIndexRequest { for_lease: false };
        let mut peer = PeerClient::new(caller.channel.clone());
        while !matches!(
            peer.read_index(caller.request(request)).await.unwrap().into_inner().result,
            Some(wire::read_index_reply::Result::Index(index)) if index > applied()
        ) {}
    };
    tokio::time::timeout(PATIENCE, committed).await.expect("it is committed");
    // The entry may change the length of a lease. The caller sets no timer of its own here: the broker enforces the
    // deadline.
    let stream = dialer(&host.broker, &setup.authority, &setup.authority.broker(77))().await.unwrap();
    let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let send = tower::service_fn(move |request| sender.clone().send_request(request));
    let mut request = caller.request(wire::HoldersRequest {});
    request.set_timeout(Duration::from_millis(500));
    let late = PeerClient::with_origin(send, http::Uri::from_static("http://broker")).holders(request).await;
    refusal(late, Code::DeadlineExceeded, "deadline");
    connection.abort();
    drop(let_write);
    ask().await;
    for proposed in [first, second] {
        proposed.await.unwrap().unwrap();
    }
}

/// Proposals on one stream: as many as a leader reads from it at a time.
const TAGS: u64 = 4_096;

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_answers_busy_only_to_a_broker_with_too_many_commands_waiting() {
    let (setup, host) = crash::alone().await;
    let member = setup.authority.broker(77);
    let caller = Stranger::new(&host.broker, &setup.authority, &member, 77);
    let proposal = |actor, node| {
        let command = Command::new(actor, node, None, Body::Tick(())).encode().into();
        wire::ProposeRequest { command, credential: String::new() }
    };
    let propose = || proposal(Actor::BROKER, 77);
    let other = Stranger::new(&host.broker, &setup.authority, &setup.authority.broker(78), 78);
    for connected in [&caller, &other] {
        connected.clock().await.unwrap();
    }

    // No write completes: three streams send more than fits into the queue and the entries in flight.
    let stall = host.log.stall();
    let stalled = Instant::now();
    let written = host.broker.cluster.status().last_log;
    let busy = Arc::new(AtomicUsize::new(0));
    let mut streams = Vec::new();
    for stream in 0..3 {
        if stream == 1 {
            // After the last of these entries, no place in the queue becomes free.
            let begun =
                || host.broker.cluster.status().last_log >= written.map(|index| index + ENTRIES_IN_FLIGHT_MAX as u64);
            until("the maximum number of entries is in flight", begun).await;
        }
        let request = propose();
        let frames = (1..=TAGS).map(move |tag| wire::ProposeFrame { tag, request: Some(request.clone()) });
        let frames = futures::stream::iter(frames).chain(futures::stream::pending());
        let answers = PeerClient::new(caller.channel.clone()).propose_stream(caller.request(frames)).await.unwrap();
        let (mut answers, busy) = (answers.into_inner(), busy.clone());
        streams.push(tokio::spawn(async move {
            let mut tags = Vec::new();
            while tags.len() < TAGS as usize {
                let answer = answers.message().await.unwrap().expect("each proposal is answered");
                if matches!(answer.reply.unwrap().result, Some(wire::propose_reply::Result::Busy(_))) {
                    busy.fetch_add(1, Ordering::SeqCst);
                }
                tags.push(answer.tag);
            }
            tags.sort_unstable();
            assert!(tags.into_iter().eq(1..=TAGS), "each is answered once");
        }));
    }
    until("some are answered busy", || busy.load(Ordering::SeqCst) > 0).await;
    let refused = PeerClient::new(caller.channel.clone()).propose(caller.request(propose())).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert_eq!(refused.metadata().get("selvedge-retry-after-ms").unwrap(), "100");

    // Another broker's command waits in the queue: one that is refused at once is answered before it.
    let frames = [(1, Actor::BROKER), (2, Actor::token(Id::new(1, 1), 1))]
        .map(|(tag, actor)| wire::ProposeFrame { tag, request: Some(proposal(actor, 78)) });
    let frames = futures::stream::iter(frames).chain(futures::stream::pending());
    let answers = PeerClient::new(other.channel.clone()).propose_stream(other.request(frames)).await.unwrap();
    let first = answers.into_inner().message().await.unwrap().unwrap();
    // A leader whose disk has been hanging for this long refuses everyone.
    if stalled.elapsed() < Duration::from_secs(2) {
        assert_eq!(first.tag, 2, "{first:?}");
    }
    drop(stall);
    for stream in streams {
        stream.await.unwrap();
    }
    host.broker.create_token("after").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_accepts_nothing_that_it_could_not_write() {
    let (setup, host) = crash::alone().await;
    let caller = Stranger::new(&host.broker, &setup.authority, &setup.authority.broker(77), 77);
    caller.clock().await.unwrap();

    let stall = host.log.stall();
    loop {
        let command = Command::new(Actor::BROKER, 77, None, Body::Tick(())).encode().into();
        let mut request = caller.request(wire::ProposeRequest { command, credential: String::new() });
        request.set_timeout(Duration::from_millis(100));
        match PeerClient::new(caller.channel.clone()).propose(request).await {
            Err(status) if status.code() == Code::ResourceExhausted => break,
            // The broker stops later.
            _ => {
                assert!(
                    host.broker.cluster.fatal().now_or_never().is_none(),
                    "nothing is accepted that cannot be written"
                )
            }
        }
    }
    drop(stall);
    host.broker.create_token("after").await.unwrap();
}
