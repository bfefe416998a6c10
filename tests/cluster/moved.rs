//! Step-by-step tests of a coordinator whose ring changes or whose connections break during an operation. One node is
//! real; the test controls what the other three reply, and when.

use bytes::Bytes;
use kv::client::Client;
use kv_coordination::local::Local;
use kv_core::id::{Epoch, NodeId};
use kv_core::key::Key;
use kv_core::request::{Answer, Failure, Operation, Options};
use kv_core::ring::{Motion, Slice};
use kv_core::version::{Actor, Dot, Object, from_wall_us};
use kv_test_support::inspection::{counter, until_leased_and_linked};
use kv_test_support::native::{Native, framed};
use kv_test_support::ring::change;
use kv_test_support::wait::{SOON, until, until_true, within};
use kv_testing::free_addresses;
use kv_wire::frame::{FrameLimits, FrameReader, GREETING};
use kv_wire::handshake::{Hello, Role, VERSIONS, Welcome};
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::cluster::embedded::{Node, config};

/// A mock node.
struct Peer {
    asked: mpsc::UnboundedReceiver<ToReplica>,
    /// `None` closes the connection.
    answers: mpsc::UnboundedSender<Option<ToCoordinator>>,
}

/// A store request that a mock node received.
#[derive(Debug)]
struct Stored {
    id: u64,
    epoch: Epoch,
    object: Bytes,
}

impl Peer {
    async fn start(node: u32, address: &str) -> Peer {
        let listener = TcpListener::bind(address).await.unwrap();
        let (ask, asked) = mpsc::unbounded_channel();
        let (answers, mut answered) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                // The real node may reconnect after the connection ends.
                let _ = serve(node, stream, &ask, &mut answered).await;
            }
        });
        Peer { asked, answers }
    }

    async fn next(&mut self) -> ToReplica {
        within(SOON, "the mock node receives a request", self.asked.recv()).await.expect("it is played until the end")
    }

    async fn store(&mut self) -> Stored {
        match self.next().await {
            ToReplica::Store { id, epoch, object, .. } => Stored { id, epoch, object },
            other => panic!("{other:?}"),
        }
    }

    async fn fetch(&mut self) -> (u64, Epoch) {
        match self.next().await {
            ToReplica::Fetch { id, epoch, .. } => (id, epoch),
            other => panic!("{other:?}"),
        }
    }

    fn answer(&self, answer: ToCoordinator) {
        self.answers.send(Some(answer)).unwrap();
    }

    fn hang_up(&self) {
        self.answers.send(None).unwrap();
    }

    fn stored(&self, id: u64) {
        self.answer(ToCoordinator::Stored { id, leased: true, met: false, result: Ok(()) });
    }

    fn moved(&self, id: u64, epoch: Epoch) {
        self.answer(ToCoordinator::Failed { id, error: ReplicaError::Moved(epoch) });
    }

    fn found_nothing(&self, id: u64) {
        self.answer(ToCoordinator::Fetched { id, leased: true, result: Ok(None) });
    }
}

/// Accepts a peer's handshake and passes its requests to the test. Closes client connections.
async fn serve(
    node: u32,
    stream: TcpStream,
    ask: &mpsc::UnboundedSender<ToReplica>,
    answered: &mut mpsc::UnboundedReceiver<Option<ToCoordinator>>,
) -> std::io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut reader = FrameReader::new(read, GREETING);
    let Some(Hello { role: Role::Peer { callee, .. }, .. }) = reader.read_one().await? else { return Ok(()) };
    let (cluster, limits) = ("kv".into(), FrameLimits::default());
    let welcome = Welcome::Accepted {
        version: VERSIONS.1,
        cluster,
        node: NodeId(node),
        store: callee,
        frame_bytes_max: limits.frame_bytes_max,
        in_flight_max: 1000,
    };
    write.write_all(&framed(&welcome)).await?;
    reader.set_limits(limits);
    let mut frames = vec![];
    loop {
        let answer = tokio::select! {
            biased;
            Some(answer) = answered.recv() => match answer {
                Some(answer) => vec![answer],
                None => return Ok(()),
            },
            more = reader.read(&mut frames) => {
                if !more? {
                    return Ok(());
                }
                let mut pongs = vec![];
                for frame in frames.drain(..) {
                    for message in kv_wire::frame::decode::<Vec<ToReplica>>(&frame)? {
                        match message {
                            ToReplica::Ping(beat) => pongs.push(ToCoordinator::Pong(beat)),
                            ToReplica::Store { .. } | ToReplica::Fetch { .. } | ToReplica::Forward { .. } => {
                                ask.send(message).expect("it is played until the end");
                            }
                            // Ignore background requests, such as repairs.
                            _ => {}
                        }
                    }
                }
                pongs
            }
        };
        write.write_all(&framed(&answer)).await?;
    }
}

/// The real node 1 and the mock nodes 2 to 4.
struct Stage {
    client: Client,
    address: String,
    /// The epoch of the ring that `Stage::set` published.
    epoch: Epoch,
    peers: [Peer; 3],
    node: Node,
}

impl Stage {
    /// Starts the nodes with `owners`, given as node IDs minus one, as the primaries of every partition.
    async fn set(owners: [u16; 3]) -> Stage {
        let addresses = free_addresses(4).unwrap();
        let peers = [
            Peer::start(2, &addresses[1]).await,
            Peer::start(3, &addresses[2]).await,
            Peer::start(4, &addresses[3]).await,
        ];
        let mut config = config(1, &addresses);
        config.node.timing.reconnect_min_ms = 10;
        let node = Node::start(config, Local::new(), 1).await;
        let client = Client::connect([addresses[0].clone()]).await.unwrap();
        let (address, epoch) = (addresses[0].clone(), Epoch::default());
        let mut stage = Stage { client, address, epoch, peers, node };
        until_leased_and_linked(&stage.client, 1, 3).await;
        stage.epoch = stage.publish(&owners, None).await;
        stage
    }

    /// Publishes the next ring and waits until node 1 has acknowledged it.
    async fn publish(&self, owners: &[u16], motion: Option<Motion<u16>>) -> Epoch {
        let slice = |slice: &mut Slice<u16>| (slice.owners, slice.motion) = (owners.to_vec(), motion.clone());
        change(&self.client, &[1], slice).await
    }

    /// Starts a write in the background.
    fn put(&self, w: u8) -> JoinHandle<Result<u32, Failure>> {
        let address = self.address.clone();
        tokio::spawn(async move { Native::connect(&address).await.put("key", "value", None, w).await })
    }

    async fn rebased(&self) -> u64 {
        counter(&self.client, 1, "rebased").await
    }
}

fn after(epoch: Epoch) -> Epoch {
    Epoch { counter: epoch.counter + 1, ..epoch }
}

#[tokio::test]
async fn a_write_goes_on_with_its_dot() {
    let mut stage = Stage::set([0, 1, 2]).await;
    let put = stage.put(3);
    let [two, three, four] = &mut stage.peers;
    let (first, held) = (two.store().await, three.store().await);
    assert_eq!((first.epoch, &first.object), (held.epoch, &held.object));
    // Node 2 reports a ring that node 1 does not have yet, so its replica stays outstanding.
    let newer = after(stage.epoch);
    two.moved(first.id, newer);
    three.stored(held.id);
    until_true("the ring is waited for", async || counter(&stage.client, 1, "ring_awaited").await == 1).await;

    let pending = Some(Motion::Pending(vec![0, 1, 3]));
    let slice = |slice: &mut Slice<u16>| slice.motion.clone_from(&pending);
    assert_eq!(change(&stage.client, &[1], slice).await, newer);
    assert_eq!(counter(&stage.client, 1, "rebased").await, 1, "acknowledged before the write went by the new ring");
    for peer in [&mut *two, &mut *four] {
        let again = peer.store().await;
        assert_eq!((again.epoch, &again.object), (newer, &first.object));
        // A late reply to a request sent under the old ring is ignored.
        peer.moved(first.id, newer);
        peer.stored(again.id);
    }
    assert_eq!(put.await.unwrap(), Ok(1));
    assert!(three.asked.try_recv().is_err(), "node 3 held it");
    stage.node.stop();
}

#[tokio::test]
async fn a_read_asks_the_new_owners() {
    let mut stage = Stage::set([0, 1, 2]).await;
    let address = stage.address.clone();
    let get = tokio::spawn(async move { Native::connect(&address).await.get("key", 3).await });
    let [two, three, four] = &mut stage.peers;
    let ((old, epoch), _) = (two.fetch().await, three.fetch().await);
    let slice =
        |slice: &mut Slice<u16>| (slice.owners, slice.motion) = (vec![0, 1, 3], Some(Motion::Switched(vec![0, 1, 2])));
    let newer = change(&stage.client, &[1], slice).await;
    assert!(newer > epoch);
    two.moved(old, newer);
    for peer in [&mut *two, &mut *four] {
        let (id, epoch) = peer.fetch().await;
        assert_eq!(epoch, newer);
        peer.found_nothing(id);
    }
    assert_eq!(get.await.unwrap().unwrap().0, Vec::<Bytes>::new());
    assert!(three.asked.try_recv().is_err());
    stage.node.stop();
}

#[tokio::test]
async fn a_forwarded_write_that_was_surely_not_minted_begins_anew() {
    let mut stage = Stage::set([1, 2, 3]).await;
    let put = stage.put(2);
    let [two, three, four] = &mut stage.peers;
    let ToReplica::Forward { id, .. } = two.next().await else { panic!("node 1 is no owner") };
    let newer = after(stage.epoch);
    two.answer(ToCoordinator::Forwarded { id, result: Err(Failure::Moved { epoch: newer }) });
    until_true("the ring is waited for", async || counter(&stage.client, 1, "ring_awaited").await == 1).await;
    let slice = |slice: &mut Slice<u16>| slice.owners = vec![0, 2, 3];
    assert_eq!(change(&stage.client, &[1], slice).await, newer);
    // Node 1 is a primary in the new ring, so it mints the dot.
    for peer in [three, four] {
        let asked = peer.store().await;
        assert_eq!(asked.epoch, newer);
        peer.stored(asked.id);
    }
    assert_eq!(put.await.unwrap(), Ok(1));
    stage.node.stop();
}

#[tokio::test]
async fn a_forwarded_write_that_may_have_been_minted_stays() {
    let mut stage = Stage::set([1, 2, 3]).await;
    let put = stage.put(2);
    let ToReplica::Forward { id, .. } = stage.peers[0].next().await else { panic!("node 1 is no owner") };
    stage.publish(&[0, 2, 3], None).await;
    assert_eq!(stage.rebased().await, 0);
    let written = Answer::Written { context: Bytes::new(), siblings: 7, replicas: vec![] };
    stage.peers[0].answer(ToCoordinator::Forwarded { id, result: Ok(written) });
    assert_eq!(put.await.unwrap(), Ok(7));
    assert!(stage.peers.iter_mut().all(|peer| peer.asked.try_recv().is_err()));
    stage.node.stop();
}

#[tokio::test]
async fn a_write_whose_links_all_broke_is_sent_once_more() {
    // On a busy machine the links may not be back when the write is sent again. It then fails, as it should.
    until("a write is sent again over new links", async || {
        let mut stage = Stage::set([0, 1, 2]).await;
        let mut put = stage.put(3);
        let (first, _) = (stage.peers[0].store().await, stage.peers[1].store().await);
        stage.peers.iter().for_each(Peer::hang_up);
        let acknowledge = async {
            for peer in &mut stage.peers[..2] {
                let again = peer.store().await;
                assert_eq!(again.object, first.object);
                peer.stored(again.id);
            }
        };
        let result = tokio::select! {
            () = acknowledge => put.await.unwrap(),
            result = &mut put => result.unwrap(),
        };
        assert_eq!(counter(&stage.client, 1, "sent_again").await, 1);
        stage.node.stop();
        result.ok().map(|siblings| assert_eq!(siblings, 1))
    })
    .await;
}

/// Node 2 reports a version whose timestamp is an hour ahead, and then cannot be read. Returns the result of the write,
/// and whether it was repeated above that version.
async fn write_behind_an_unreadable_version(is_third_readable: bool) -> (Result<Answer, Failure>, bool) {
    let mut stage = Stage::set([0, 1, 2]).await;
    let mut native = Native::connect(&stage.address).await;
    let key = Key::bare("key");
    let put = Operation::Put { key, value: "value".into(), metadata: None, context: None, ttl_ms: None, blind: None };
    let mut put = tokio::spawn(async move { native.call(put, Options::default()).await });
    let [two, three, four] = &mut stage.peers;
    let first = two.store().await;
    three.store().await;
    let mut newer = Object::decode(&first.object).unwrap();
    let dot = Dot { actor: Actor { incarnation: 2, birth: 1 }, counter: 1 };
    newer.context.add(dot, newer.context.time + from_wall_us(3_600_000_000));
    two.answer(ToCoordinator::Stored { id: first.id, leased: true, met: true, result: Ok(()) });
    let mut is_repeated = false;
    let result = loop {
        let (peer, request, is_readable) = tokio::select! {
            result = &mut put => break result.unwrap(),
            request = two.next() => (&*two, request, false),
            request = three.next() => (&*three, request, is_third_readable),
            request = four.next() => (&*four, request, false),
        };
        match request {
            ToReplica::Fetch { id, .. } => {
                let object = kv_wire::message::Object(newer.encode());
                let result = is_readable.then_some(Some(object)).ok_or(ReplicaError::Unreadable("test".into()));
                peer.answer(ToCoordinator::Fetched { id, leased: true, result });
            }
            ToReplica::Store { id, object, .. } => {
                is_repeated |= Object::decode(&object).unwrap().context.time > newer.context.time;
                peer.stored(id);
            }
            other => panic!("{other:?}"),
        }
    };
    stage.node.stop();
    (result, is_repeated)
}

#[tokio::test]
async fn a_plain_write_finds_a_higher_timestamp_on_another_replica() {
    let (result, is_repeated) = write_behind_an_unreadable_version(true).await;
    assert!(result.is_ok() && is_repeated, "{result:?}");
}

#[tokio::test]
async fn a_plain_write_that_cannot_read_a_higher_timestamp_has_an_unknown_outcome() {
    let (result, _) = write_behind_an_unreadable_version(false).await;
    assert!(result.as_ref().is_err_and(Failure::outcome_unknown), "{result:?}");
}
