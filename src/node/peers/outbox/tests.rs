use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::FutureExt;
use kv_wire::frame::{self, FrameLimits};
use proptest::prelude::*;
use serde::Deserialize;
use tokio::io::{AsyncRead, duplex, split};
use tokio::time::sleep;

use super::*;
use crate::actors::connection_pool::LinkReader;
use crate::runtime::env::Moment;

const SMALL: usize = 10;
const MEDIUM: usize = 300 << 10;
const LARGE: usize = 3 << 20;
const STALL: Duration = Duration::from_secs(60);
const LIMITS: FrameLimits = FrameLimits { frame_bytes_max: 1 << 20, message_bytes_max: 4 << 20 };

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Message {
    number: usize,
    /// 0 is [`Order::Any`] and 1 is [`Order::Last`].
    group: u64,
    waited_ms: u64,
    #[serde(with = "kv_core::blob")]
    data: Bytes,
}

impl Weigh for Message {
    fn weight(&self) -> usize {
        self.data.len()
    }

    fn waited(&mut self, waited: Duration) {
        self.waited_ms = waited.as_millis() as u64;
    }
}

fn message(number: usize, group: u64, bytes: usize) -> Message {
    Message { number, group, waited_ms: 0, data: vec![number as u8; bytes].into() }
}

fn outbox(messages: &[(u64, usize)]) -> Outbox<Message> {
    let outbox = Outbox::for_peer(OutboxLimits::UNBOUNDED, |message: &Message| match message.group {
        0 => Order::Any,
        1 => Order::Last,
        group => Order::Group(group),
    });
    let numbered = messages.iter().enumerate().map(|(number, (group, bytes))| message(number, *group, *bytes));
    for batch in Vec::from_iter(numbered).chunks(2) {
        assert!(outbox.push_batch(batch.to_vec()).is_ok());
    }
    outbox
}

async fn receive(io: impl AsyncRead + Unpin, outbox: &Outbox<Message>, pause: Duration) -> Vec<(Moment, Message)> {
    let (mut reader, mut batches) = (LinkReader::new(io, LIMITS), vec![]);
    while reader.read(outbox, &mut batches).await.unwrap() {
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
    let decode = |(began, batch)| frame::decode::<Vec<Message>>(&batch).unwrap().into_iter().map(move |m| (began, m));
    batches.into_iter().flat_map(decode).collect()
}

/// Sends what is queued to a receiver that pauses after each read. Returns the messages in the order of their arrival.
async fn transmit(sender: &Outbox<Message>, pause: Duration) -> Vec<(Moment, Message)> {
    let (near, far) = duplex(50_000);
    let ((near_read, mut near_write), (far_read, mut far_write)) = (split(near), split(far));
    let receiver = outbox(&[]);
    sender.close();
    let sending = async {
        sender.write_to(&mut near_write, LIMITS.frame_bytes_max, STALL).await.unwrap();
        std::future::pending().await
    };
    tokio::select! {
        received = receive(far_read, &receiver, pause) => received,
        () = sending => unreachable!(),
        _ = receive(near_read, sender, Duration::ZERO) => unreachable!(),
        _ = receiver.write_to(&mut far_write, LIMITS.frame_bytes_max, STALL) => unreachable!(),
    }
}

async fn arrival_order(messages: &[(u64, usize)]) -> Vec<usize> {
    let received = transmit(&outbox(messages), Duration::ZERO).await;
    let is_intact = |message: &Message| message.data == vec![message.number as u8; messages[message.number].1];
    assert!(received.iter().all(|(_, message)| is_intact(message)));
    received.iter().map(|(_, message)| message.number).collect()
}

#[test]
fn limits_apply_to_each_size_class_except_to_its_first_message() {
    let outbox = Outbox::new(OutboxLimits { messages: 2, bytes: 4 });
    let sizes = [LARGE, LARGE, MEDIUM, 1, 4, 1, 1].into_iter().enumerate();
    let (rejected, reason) = outbox.push_all(sizes.map(|(number, bytes)| message(number, 0, bytes))).unwrap_err();
    assert_eq!(
        (Vec::from_iter(rejected.iter().map(|message| message.number)), reason),
        (vec![1, 4, 6], NotTaken::Full)
    );
    outbox.close();
    assert_eq!(outbox.push(message(0, 0, 1)), Err(NotTaken::Closed));
}

#[tokio::test]
async fn queued_messages_share_a_frame() {
    let (outbox, mut written) = (outbox(&[(0, SMALL), (1, SMALL), (2, SMALL)]), vec![]);
    outbox.close();
    outbox.write_to(&mut written, 1 << 20, STALL).await.unwrap();
    let batch = frame::Splitter::new(LIMITS).next(&mut written.as_slice().into()).unwrap();
    assert_eq!(frame::decode::<Vec<Message>>(&batch.unwrap()).unwrap().len(), 3);
}

#[tokio::test]
async fn smaller_messages_overtake_larger_ones() {
    let messages = [(2, LARGE), (2, SMALL), (3, MEDIUM), (0, SMALL), (4, SMALL)];
    assert_eq!(arrival_order(&messages).await, [3, 4, 2, 0, 1]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn every_required_order_is_kept(
        messages in prop::collection::vec(
            (0u64..5, prop::sample::select(&[SMALL, 60 << 10, MEDIUM, LARGE][..])),
            1..16,
        ),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let order = runtime.block_on(arrival_order(&messages));
        let positions: BTreeMap<usize, usize> = order.iter().copied().zip(0..).collect();
        prop_assert_eq!((order.len(), positions.len()), (messages.len(), messages.len()));
        for (later, (group, _)) in messages.iter().enumerate().filter(|(_, (group, _))| *group > 0) {
            for earlier in (0..later).filter(|earlier| *group == 1 || messages[*earlier].0 == *group) {
                prop_assert!(positions[&earlier] < positions[&later], "{:?}", order);
            }
        }
    }
}

/// The receiver pauses at least 60 times for each message. The second message's deadline must lose the first one's
/// pauses in the queue, and its own in transit.
#[tokio::test]
async fn time_in_the_queue_and_in_transit_counts_against_a_deadline() {
    let received = transmit(&outbox(&[(0, LARGE), (0, LARGE)]), Duration::from_millis(1)).await;
    let (began, second) = &received[1];
    assert!(second.waited_ms >= 50 && began.elapsed() >= Duration::from_millis(50));
}

#[tokio::test]
async fn chunks_wait_for_acknowledgements_unless_the_reader_waits_for_the_queue() {
    let (outbox, mut sink) = (outbox(&[(0, LARGE), (0, LARGE)]), tokio::io::sink());
    let mut writing = std::pin::pin!(outbox.write_to(&mut sink, LIMITS.frame_bytes_max, STALL));
    for _ in 0..100 {
        assert!(writing.as_mut().now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    assert_eq!(outbox.len(), 1);
    tokio::select! {
        drained = tokio::time::timeout(STALL, outbox.below(LARGE)) => drained.unwrap(),
        _ = writing => unreachable!(),
    }
}

proptest! {
    #[test]
    fn a_batch_is_queued_like_its_single_messages(
        batches in prop::collection::vec(
            prop::collection::vec(prop_oneof![4 => 0..50_usize, 1 => 60_000..70_000_usize], 0..5),
            0..9,
        ),
        messages_max in 1..30_usize,
        bytes_max in 1..400_000_usize,
    ) {
        let limits = OutboxLimits { messages: messages_max, bytes: bytes_max };
        let (batched, single, start, mut numbers) = (Outbox::new(limits), Outbox::new(limits), now(), 0..);
        for sizes in batches {
            let batch = Vec::from_iter(sizes.into_iter().zip(&mut numbers).map(|(size, n)| message(n, 0, size)));
            prop_assert!(batched.push_batch(batch.clone()) == single.push_all(batch));
            prop_assert_eq!((batched.len(), batched.bytes()), (single.len(), single.bytes()));
        }
        let drain = |outbox: Outbox<Message>| {
            let (mut sent, mut frame) = (vec![], vec![]);
            while !outbox.is_empty() {
                assert!(outbox.lock().queue.take(queue::WHOLE, start, &mut frame) <= FRAME_TARGET);
                sent.extend(frame.drain(..).map(|message| message.number));
            }
            (sent, outbox.bytes())
        };
        prop_assert_eq!(drain(batched), drain(single));
    }
}
