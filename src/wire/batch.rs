//! Encodes and decodes a batch of messages between nodes, one message at a time.
//!
//! The messages of every read and write have a [hand-written codec](kv_core::form). All others use serde.

use std::marker::PhantomData;

use bytes::{Bytes, BytesMut};
use kv_core::bucket::OnSiblings;
use kv_core::form::{Decode, Encode, Out, Reader, write_array_header};
use kv_core::id::Epoch;
use kv_core::key::Key;
use kv_core::quorum::age::Reading;
use kv_core::request::{Answer, Change, Condition, Edit, Edited, Operation, Options, Request, Value};
use kv_core::version::fence::Ballot;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::frame::{self, FrameError};
use super::message::{Object, ToClient, ToCoordinator, ToReplica};
use super::peer::{Constraints, ForwardedCommand, PeerMessage, PeerRequest};

/// The most messages that [`Batch::capacity`] asks room for, because the count comes from the peer.
const CAPACITY_MAX: usize = 1024;

// A variant is a map from its name to the array of its fields.
const FETCH: &[u8] = b"\x81\xa5Fetch\x95";
const STORE: &[u8] = b"\x81\xa5Store\x96";
const PROPOSE: &[u8] = b"\x81\xa7Propose\x96";
const FETCHED: &[u8] = b"\x81\xa7Fetched\x93";
const STORED: &[u8] = b"\x81\xa6Stored\x94";
/// `PeerMessage`, up to its ID.
const PEER_MESSAGE: &[u8] = b"\x81\xa5Redis\x92";
const FORWARD: &[u8] = b"\x81\xa7Forward\x96";
/// The start of a request whose operation is a `Put`.
const PUT: &[u8] = b"\x92\x81\xa3Put\x96";
/// The end of a `Put` after its value, if it has no optional field.
const PLAIN_PUT_END: &[u8] = b"\xc0\xc0\xc0\xc0";
/// The start of a request whose operation is an `Edit`.
const EDIT: &[u8] = b"\x92\x81\xa4Edit\x92";
/// An unconditional edit, up to the argument of its change.
const ALWAYS_ADD: &[u8] = b"\x94\xa6Always\x81\xa3Add\x91";
const ALWAYS_RUN: &[u8] = b"\x94\xa6Always\x81\xa3Run\x91";
/// The end of an edit that does not fetch, and that fails on siblings.
const PLAIN_EDIT_END: &[u8] = b"\xc2\xa5error";
const DEFAULT_OPTIONS: &[u8] = b"\x9b\xc0\xc0\xc0\xc0\xc0\xc0\xc2\xc0\xc0\xc2\xc0";
/// `is_ordered`, and the constraints up to `until`.
const ORDERED_UNTIL: &[u8] = b"\xc3\x93\xc0";
const FORWARDED: &[u8] = b"\x81\xa9Forwarded\x92";
const OK_EDITED: &[u8] = b"\x81\xa2Ok\x81\xa6Edited\x94";
const ANSWER: &[u8] = b"\x81\xa6Answer\x93";
const OK_READ: &[u8] = b"\x81\xa2Ok\x81\xa4Read\x93";
const OK: &[u8] = b"\x81\xa2Ok";
const SLOPPY: &[u8] = b"\xa6Sloppy";
const STRICT: &[u8] = b"\xa6Strict";
const NIL: &[u8] = b"\xc0";

/// Like [`frame::encode`]. `write_directly` may append a message itself, and returns whether it did.
pub fn encode<T: Serialize>(
    messages: &[T],
    write_directly: impl Fn(&T, &mut BytesMut) -> bool,
    frame_bytes_max: u32,
    out: &mut BytesMut,
) {
    frame::encode_with(frame_bytes_max, out, |out| {
        write_array_header(messages.len(), out);
        for message in messages {
            if !write_directly(message, out) {
                frame::serialize(message, out);
            }
        }
    });
}

/// Appends a request if it has a hand-written encoding, and returns whether it did.
pub fn write_request(request: &ToReplica, to: &mut BytesMut) -> bool {
    match request {
        ToReplica::Fetch { id, epoch, deadline_ms, key, reading: reading @ (Reading::Sloppy | Reading::Strict) } => {
            to.put(FETCH);
            write_common_fields(*id, *epoch, *deadline_ms, key, to);
            to.put(if *reading == Reading::Sloppy { SLOPPY } else { STRICT });
        }
        ToReplica::Store { id, epoch, deadline_ms, key, object, hint: None } => {
            to.put(STORE);
            write_common_fields(*id, *epoch, *deadline_ms, key, to);
            object.write(to);
            to.put(NIL);
        }
        ToReplica::Propose { id, epoch, deadline_ms, key, object, ballot } => {
            to.put(PROPOSE);
            write_common_fields(*id, *epoch, *deadline_ms, key, to);
            object.write(to);
            write_array_header(2, to);
            ballot.time.write(to);
            ballot.is_retained.write(to);
        }
        PeerMessage { id, request: PeerRequest::Forward(command) } => return write_command(*id, command, to),
        _ => return false,
    }
    true
}

/// A Redis command with default options on its way to the key's first primary.
fn write_command(id: u64, command: &ForwardedCommand, to: &mut BytesMut) -> bool {
    let ForwardedCommand { epoch, deadline_ms, request, expires_ms, is_ordered, constraints } = command;
    let Constraints { after: None, until, hold: None } = constraints else { return false };
    if !is_ordered || request.options != Options::default() {
        return false;
    }
    let start = to.len();
    to.put(PEER_MESSAGE);
    id.write(to);
    to.put(FORWARD);
    epoch.write(to);
    u64::from(*deadline_ms).write(to);
    if write_operation(&request.operation, to).is_none() {
        to.truncate(start);
        return false;
    }
    to.put(DEFAULT_OPTIONS);
    expires_ms.write(to);
    to.put(ORDERED_UNTIL);
    until.write(to);
    to.put(NIL);
    true
}

/// A plain `SET`, an increment or a program. For any other operation, the caller must discard the output.
fn write_operation(operation: &Operation, to: &mut BytesMut) -> Option<()> {
    match operation {
        Operation::Put { key, value, metadata: None, context: None, ttl_ms: None, blind: None } => {
            to.put(PUT);
            key.write(to);
            value.write(to);
            to.put(PLAIN_PUT_END);
        }
        Operation::Edit {
            key,
            edit: Edit { condition: Condition::Always, change, fetch: false, on_siblings: OnSiblings::Error },
        } => {
            to.put(EDIT);
            key.write(to);
            match change {
                Change::Add { number } => {
                    to.put(ALWAYS_ADD);
                    u64::try_from(*number).ok()?.write(to);
                }
                Change::Run { program } => {
                    to.put(ALWAYS_RUN);
                    program.write(to);
                }
                _ => return None,
            }
            to.put(PLAIN_EDIT_END);
        }
        _ => return None,
    }
    Some(())
}

/// The inverse of [`write_command`], after the ID.
fn read_command(from: &mut Reader) -> Option<Box<ForwardedCommand>> {
    from.expect(FORWARD)?;
    let (epoch, deadline_ms, operation) = (from.read()?, from.read()?, read_operation(from)?);
    from.expect(DEFAULT_OPTIONS)?;
    let expires_ms = from.read()?;
    from.expect(ORDERED_UNTIL)?;
    let constraints = Constraints { after: None, until: from.read()?, hold: None };
    from.expect(NIL)?;
    let request = Request { operation, options: Options::default() };
    Some(Box::new(ForwardedCommand { epoch, deadline_ms, request, expires_ms, is_ordered: true, constraints }))
}

fn read_operation(from: &mut Reader) -> Option<Operation> {
    if from.consume(PUT) {
        let (key, value) = (from.read()?, from.read()?);
        from.expect(PLAIN_PUT_END)?;
        return Some(Operation::Put { key, value, metadata: None, context: None, ttl_ms: None, blind: None });
    }
    from.expect(EDIT)?;
    let key = from.read()?;
    let change = if from.consume(ALWAYS_ADD) {
        Change::Add { number: from.read::<u64>()?.try_into().ok()? }
    } else {
        from.expect(ALWAYS_RUN)?;
        Change::Run { program: from.read()? }
    };
    from.expect(PLAIN_EDIT_END)?;
    let edit = Edit { condition: Condition::Always, change, fetch: false, on_siblings: OnSiblings::Error };
    Some(Operation::Edit { key, edit })
}

fn write_common_fields(id: u64, epoch: Epoch, deadline_ms: u32, key: &Key, to: &mut BytesMut) {
    id.write(to);
    epoch.write(to);
    u64::from(deadline_ms).write(to);
    key.write(to);
}

/// Like [`write_request`], for a reply.
pub fn write_reply(reply: &ToCoordinator, to: &mut BytesMut) -> bool {
    match reply {
        ToCoordinator::Fetched { id, leased, result: Ok(object) } => {
            to.put(FETCHED);
            id.write(to);
            leased.write(to);
            to.put(OK);
            match object {
                Some(Object(object)) => object.write(to),
                None => to.put(NIL),
            }
        }
        ToCoordinator::Stored { id, leased, met, result: Ok(()) } => {
            to.put(STORED);
            id.write(to);
            leased.write(to);
            met.write(to);
            to.put(OK);
            to.put(NIL);
        }
        ToCoordinator::Forwarded { id, result: Ok(Answer::Edited(edited)) } if edited.number >= 0 => {
            let Edited { done, before, number, context } = edited;
            to.put(FORWARDED);
            id.write(to);
            to.put(OK_EDITED);
            done.write(to);
            before.write(to);
            number.unsigned_abs().write(to);
            context.write(to);
        }
        _ => return false,
    }
    true
}

/// Like [`write_request`], for the answer to a client.
pub fn write_answer(answer: &ToClient, to: &mut BytesMut) -> bool {
    let ToClient::Answer { id, epoch, result: Ok(Answer::Read { values, context, replicas }) } = answer else {
        return false;
    };
    to.put(ANSWER);
    id.write(to);
    epoch.write(to);
    to.put(OK_READ);
    write_array_header(values.len(), to);
    for Value { bytes, metadata, written_ms, expires_ms } in values {
        write_array_header(4, to);
        bytes.write(to);
        metadata.write(to);
        written_ms.write(to);
        expires_ms.write(to);
    }
    context.write(to);
    write_array_header(replicas.len(), to);
    for replica in replicas {
        u64::from(replica.0).write(to);
    }
    true
}

/// The messages of a frame. Their byte strings are slices of it.
pub struct Batch<'a, T> {
    reader: Reader<'a>,
    left: usize,
    messages: PhantomData<T>,
}

impl<'a, T> Batch<'a, T> {
    pub fn new(frame: &'a Bytes) -> Result<Batch<'a, T>, FrameError> {
        let mut reader = Reader::new(frame, 0);
        let left = reader.array().ok_or_else(|| FrameError::Malformed("expected an array of messages".into()))?;
        Ok(Batch { reader, left, messages: PhantomData })
    }

    /// How many messages to allocate room for.
    pub fn capacity(&self) -> usize {
        self.left.min(CAPACITY_MAX)
    }
}

impl<T: Decode + DeserializeOwned> Iterator for Batch<'_, T> {
    type Item = Result<T, FrameError>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let mut reader = self.reader;
        if let Some(message) = reader.read() {
            self.reader = reader;
            return Some(Ok(message));
        }
        Some(self.reader.read_with_serde().map_err(|error| {
            self.left = 0;
            FrameError::Malformed(error.to_string())
        }))
    }
}

impl Decode for ToReplica {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<ToReplica> {
        if from.consume(FETCH) {
            let (id, epoch, deadline_ms, key) = (from.read()?, from.read()?, from.read()?, from.read()?);
            let reading =
                if from.consume(SLOPPY) { Reading::Sloppy } else { from.consume(STRICT).then_some(Reading::Strict)? };
            Some(ToReplica::Fetch { id, epoch, deadline_ms, key, reading })
        } else if from.consume(STORE) {
            let (id, epoch, deadline_ms, key) = (from.read()?, from.read()?, from.read()?, from.read()?);
            let object = from.read()?;
            from.consume(NIL).then(|| ToReplica::Store { id, epoch, deadline_ms, key, object, hint: None })
        } else if from.consume(PROPOSE) {
            let (id, epoch, deadline_ms, key) = (from.read()?, from.read()?, from.read()?, from.read()?);
            let (object, ()) = (from.read()?, from.tuple(2)?);
            let ballot = Ballot { time: from.read()?, is_retained: from.read()? };
            Some(ToReplica::Propose { id, epoch, deadline_ms, key, object, ballot })
        } else if from.consume(PEER_MESSAGE) {
            Some(PeerMessage { id: from.read()?, request: PeerRequest::Forward(read_command(from)?) })
        } else {
            None
        }
    }
}

impl Decode for ToCoordinator {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<ToCoordinator> {
        if from.consume(FETCHED) {
            let (id, leased) = (from.read()?, from.read()?);
            from.expect(OK)?;
            Some(ToCoordinator::Fetched { id, leased, result: Ok(from.read::<Option<Bytes>>()?.map(Object)) })
        } else if from.consume(STORED) {
            let (id, leased, met) = (from.read()?, from.read()?, from.read()?);
            (from.consume(OK) && from.consume(NIL)).then(|| ToCoordinator::Stored { id, leased, met, result: Ok(()) })
        } else if from.consume(FORWARDED) {
            let id = from.read()?;
            from.expect(OK_EDITED)?;
            let (done, before, number) = (from.read()?, from.read()?, from.read::<u64>()?.try_into().ok()?);
            let edited = Edited { done, before, number, context: from.read()? };
            Some(ToCoordinator::Forwarded { id, result: Ok(Answer::Edited(edited)) })
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use kv_core::id::{NodeId, StoreId};

    use super::*;
    use crate::message::ReplicaError;

    const NUMBERS: [u64; 5] = [0, 200, 60_000, 4_000_000_000, u64::MAX];

    #[test]
    fn the_answer_to_a_read_is_encoded_as_by_serde() {
        for (count, number) in [0, 1, 2, 16, 17].into_iter().zip(NUMBERS) {
            let bytes = Bytes::from(vec![7; 20 * count]);
            let context = (count > 1).then(|| bytes.clone());
            let expires_ms = (count > 2).then_some(number);
            let values = vec![Value { bytes, metadata: context.clone(), written_ms: number, expires_ms }; count];
            let read = Answer::Read { values, context, replicas: vec![NodeId(number as u32); count] };
            let answer = ToClient::Answer { id: number, epoch: Epoch::default(), result: Ok(read) };
            let mut written = BytesMut::new();
            assert!(write_answer(&answer, &mut written));
            assert_eq!(written, frame::to_bytes(&answer));
        }
    }

    /// Checks a batch, and each truncation and change of one byte, against serde. The first `fast` messages must not
    /// need it.
    fn check<T: Decode + DeserializeOwned + Serialize + PartialEq + Debug>(
        messages: &[T],
        write: fn(&T, &mut BytesMut) -> bool,
        fast: usize,
    ) {
        for message in &messages[..fast] {
            let encoded = rmp_serde::to_vec(message).unwrap().into();
            assert_eq!(Reader::new(&encoded, 0).read::<T>().as_ref(), Some(message));
            assert!(write(message, &mut BytesMut::new()), "{message:?}");
        }
        for frame_bytes_max in [50, 5000] {
            let (mut written, mut by_serde) = (BytesMut::new(), BytesMut::new());
            encode(messages, write, frame_bytes_max, &mut written);
            frame::encode(messages, frame_bytes_max, &mut by_serde);
            assert_eq!(written, by_serde);
        }
        let decode = |bytes: &[u8]| {
            let frame = Bytes::copy_from_slice(bytes);
            let decoded = Batch::new(&frame).and_then(Iterator::collect).ok();
            assert_eq!(decoded, frame::decode::<Vec<T>>(&frame).ok(), "{frame:?}");
            decoded
        };
        let encoded = rmp_serde::to_vec(messages).unwrap();
        assert_eq!(decode(&encoded).as_deref(), Some(messages));
        for at in 0..encoded.len() {
            assert_eq!(decode(&encoded[..at]), None);
            for byte in [0, 0x81, 0x92, 0xa5, 0xc0, 0xc3, 0xc5, 0xcf, 0xd0, 0xdc] {
                decode(&[&encoded[..at], &[byte], &encoded[at + 1..]].concat());
            }
        }
    }

    #[test]
    fn requests_match_serde() {
        for (id, bucket) in NUMBERS.into_iter().zip(["default", "", "b"].into_iter().cycle()) {
            let (epoch, deadline_ms) = (Epoch { generation: id as u32, counter: id }, id as u32);
            let (key, object) = (|| Key::new(bucket, "name"), || Bytes::from(vec![7; id as usize % 293]));
            let fetch = |reading| ToReplica::Fetch { id, epoch, deadline_ms, key: key(), reading };
            let store = |hint| ToReplica::Store { id, epoch, deadline_ms, key: key(), object: object(), hint };
            let ballot = Ballot { time: id, is_retained: id > 200 };
            let propose = ToReplica::Propose { id, epoch, deadline_ms, key: key(), object: object(), ballot };
            let [sloppy, strict, fallback] = [Reading::Sloppy, Reading::Strict, Reading::StandIn].map(fetch);
            check(
                &[sloppy, strict, store(None), propose, fallback, store(Some(StoreId(9))), ToReplica::Ping(id)],
                write_request,
                4,
            );
        }
    }

    #[test]
    fn forwarded_commands_match_serde() {
        fn edit(change: Change, on_siblings: OnSiblings) -> Operation {
            let edit = Edit { condition: Condition::Always, change, fetch: false, on_siblings };
            Operation::Edit { key: Key::bare("name"), edit }
        }
        let forward = |change: fn(&mut ForwardedCommand)| {
            let (key, value) = (Key::bare("name"), Bytes::from("value"));
            let operation = Operation::Put { key, value, metadata: None, context: None, ttl_ms: None, blind: None };
            let mut command = ForwardedCommand {
                epoch: Epoch { generation: 1, counter: 300 },
                deadline_ms: 5000,
                request: Request { operation, options: Options::default() },
                expires_ms: None,
                is_ordered: true,
                constraints: Constraints::default(),
            };
            change(&mut command);
            PeerMessage { id: 9, request: PeerRequest::Forward(Box::new(command)) }
        };
        let requests = [
            forward(|_| {}),
            forward(|set| (set.expires_ms, set.constraints.until) = (Some(1 << 40), Some(u64::MAX))),
            forward(|incr| incr.request.operation = edit(Change::Add { number: 200 }, OnSiblings::Error)),
            forward(|incr| incr.request.operation = edit(Change::Add { number: i64::MAX }, OnSiblings::Error)),
            forward(|run| run.request.operation = edit(Change::Run { program: "steps".into() }, OnSiblings::Error)),
            forward(|decr| decr.request.operation = edit(Change::Add { number: -1 }, OnSiblings::Error)),
            forward(|incr| incr.request.operation = edit(Change::Add { number: 1 }, OnSiblings::Newest)),
            forward(|del| del.request.operation = edit(Change::Delete, OnSiblings::Error)),
            forward(|set| set.is_ordered = false),
            forward(|set| set.constraints.after = Some(7)),
            forward(|set| set.request.options.strict = true),
            forward(|set| set.request.operation = Operation::Delete { key: Key::bare("name"), context: None }),
        ];
        check(&requests, write_request, 5);
        let replies = [0, 200, 60_001, i64::MAX, -1, i64::MIN].map(|number| {
            let (before, context) = ((number > 200).then(|| "reply".into()), (number > 0).then(|| "context".into()));
            let edited = Edited { done: number % 2 == 0, before, number, context };
            ToCoordinator::Forwarded { id: 9, result: Ok(Answer::Edited(edited)) }
        });
        check(&replies, write_reply, 4);
    }

    #[test]
    fn replies_match_serde() {
        for id in NUMBERS {
            let fetched = |result| ToCoordinator::Fetched { id, leased: id > 200, result };
            let stored = |result| ToCoordinator::Stored { id, leased: id > 0, met: id > 200, result };
            let (found, late) = (Some(Object(vec![7; id as usize % 293].into())), ReplicaError::Late);
            let fast = [fetched(Ok(found)), fetched(Ok(None)), stored(Ok(()))];
            check(
                &[fast, [fetched(Err(late.clone())), stored(Err(late)), ToCoordinator::Drained]].concat(),
                write_reply,
                3,
            );
        }
    }
}
