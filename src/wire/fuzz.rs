//! The `kv::fuzzing` target for frames. An input is a byte that selects the message type, a byte that sets the
//! read size, and the stream.

use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use kv_core::id::{Epoch, NodeId, Partition, Start, StoreId};
use kv_core::key::Key;
use kv_core::request::{Answer, Failure, Operation, Options, Request};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::access::{AccessRequest, Login};
use super::client::ClientRequest;
use super::frame::{self, FrameError, FrameLimits, Splitter};
use super::handshake::{Hello, Role, Welcome};
use super::join::{Join, Joined};
use super::list::ListRequest;
use super::message::{ToClient, ToCoordinator, ToNode, ToReplica};
use super::report::Inspect;
use super::tree::TreeRequest;

/// Small enough for the fuzzer to find multi-frame messages.
const LIMITS: FrameLimits = FrameLimits { frame_bytes_max: 1 << 10, message_bytes_max: 1 << 14 };

const EXPECTED: [fn(&Bytes); 9] = [
    read::<Hello>,
    read::<Welcome>,
    read::<Join>,
    read::<Joined>,
    read::<Vec<ToNode>>,
    read::<Vec<ToClient>>,
    read::<Vec<ToReplica>>,
    read::<Vec<ToCoordinator>>,
    read::<ClientRequest>,
];

/// Splits the stream into messages and decodes each. A stream without a whole frame is decoded as one message.
pub fn check(input: &[u8]) {
    let [expected, step, stream @ ..] = input else { return };
    let read = EXPECTED[usize::from(*expected) % EXPECTED.len()];
    let whole = split(stream, stream.len());
    assert_eq!(whole, split(stream, usize::from(*step)), "the read size changed the result");
    match &whole.0[..] {
        [] => read(&Bytes::copy_from_slice(stream)),
        messages => messages.iter().for_each(read),
    }
}

/// The messages and the first error of a stream that is read `step` bytes at a time.
fn split(stream: &[u8], step: usize) -> (Vec<Bytes>, Option<FrameError>) {
    let (mut splitter, mut input, mut messages) = (Splitter::new(LIMITS), BytesMut::new(), vec![]);
    for piece in stream.chunks(step.max(1)) {
        input.extend_from_slice(piece);
        loop {
            match splitter.next(&mut input) {
                Ok(None) => break,
                Ok(Some(message)) => {
                    assert!(message.len() <= LIMITS.message_bytes_max as usize);
                    messages.push(message);
                }
                Err(error) => return (messages, Some(error)),
            }
        }
    }
    (messages, None)
}

/// Checks that a message that decodes also survives a round trip.
fn read<T: Serialize + DeserializeOwned + Debug>(message: &Bytes) {
    let Ok(read) = frame::decode::<T>(message) else { return };
    let (written, again) =
        (written(&read), |bytes: &Bytes| frame::decode::<T>(bytes).expect("an encoded message decodes"));
    // Compare encodings, because NaN differs from itself.
    assert_eq!(written, self::written(&again(&written)), "{read:?}");
}

/// Encodes a message into small frames and reassembles it.
fn written<T: Serialize>(message: &T) -> Bytes {
    let (mut stream, limits) = (BytesMut::new(), FrameLimits { frame_bytes_max: 64, ..FrameLimits::default() });
    frame::encode(message, limits.frame_bytes_max, &mut stream);
    let arrived = Splitter::new(limits).next(&mut stream);
    assert!(stream.is_empty());
    arrived.expect("frames within the limit").expect("a whole message")
}

/// A valid stream of each message type, some with several frames.
pub fn seeds() -> Vec<Vec<u8>> {
    let key = || Key::new("b", "key");
    let options = Options { strict: true, timeout_ms: Some(9), ..Options::default() };
    let call =
        |operation| ToNode::Call { id: 7, epoch: None, request: Request { operation, options: options.clone() } };
    let put = Operation::Put {
        key: key(),
        value: Bytes::from_static(b"value"),
        metadata: None,
        context: Some(Bytes::from_static(b"\x01context")),
        ttl_ms: Some(1000),
        blind: None,
    };
    let list = ListRequest { bucket: "b".into(), prefix: "k".into(), cursor: None, keys_max: 5, values: true };
    let tree = TreeRequest::Get { path: "/a".into(), sync: true };
    let asked = vec![
        call(Operation::Get { key: key() }),
        call(put),
        ToNode::Inspect { id: 1, what: Inspect::Status },
        ToNode::List { id: 2, timeout_ms: 5, request: list },
        ToNode::Tree { id: 3, timeout_ms: 5, request: tree },
        ToNode::Access { id: 4, timeout_ms: 5, request: AccessRequest::Users { wait: true } },
        ToNode::Ping(9),
    ];
    let epoch = Epoch::default();
    let written = Answer::Written { context: "\x01context".into(), siblings: 1, replicas: vec![NodeId(1)] };
    let answered = vec![
        ToClient::Answer { id: 7, epoch, result: Ok(written) },
        ToClient::Answer { id: 8, epoch, result: Err(Failure::ShuttingDown) },
        ToClient::Pong(9),
    ];
    let replica = vec![
        ToReplica::Examine { id: 1, key: key() },
        ToReplica::Sums { id: 2, epoch, partition: Partition(3), depth: 1, nodes: vec![0, 1] },
    ];
    let coordinator = vec![ToCoordinator::Stored { id: 1, leased: true, met: false, result: Ok(()) }];
    let start = Start { store: StoreId(1), number: 1, nonce: 2 };
    let join =
        Join { node: Some(NodeId(2)), start, address: "h:1".into(), zone: "z".into(), weight: 1, new_disk: false };
    vec![
        seed(0, &Hello::new(Some("c".into()), Role::Client { name: "n".into() })),
        seed(0, &Hello::new(None, Role::User { name: "n".into(), login: Login::of(b"u", b"s") })),
        seed(1, &Welcome::Refused(super::handshake::Refusal::NotKv)),
        seed(2, &join),
        seed(3, &Joined::NotYet { reason: "r".into() }),
        seed(4, &asked),
        seed(5, &answered),
        seed(6, &replica),
        seed(7, &coordinator),
        seed(8, &ClientRequest::Workload),
    ]
}

fn seed<T: Serialize>(expected: u8, message: &T) -> Vec<u8> {
    let mut stream = BytesMut::from(&[expected, 5][..]);
    frame::encode(message, 100, &mut stream);
    stream.into()
}
