//! Native requests for keys that may hold a [collection](kv_core::collection).
//!
//! They are programs, so that they need no new message types. The node that receives a read serves it like a `Get`,
//! with the read permission alone, and answers with `Answer::Read`. In that answer, and in listings, a collection has
//! the metadata `collection::MARKER`. Its value is its encoded contents, or empty if the elements were left out.

use bytes::Bytes;
use kv_core::bucket::OnSiblings;
use kv_core::collection::Contents;
use kv_core::key::Key;
use kv_core::msgpack;
use kv_core::path::ProgramKind;
use kv_core::request::{Change, Condition, Edit, Failure, Operation};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadMode {
    WithElements,
    WithoutElements,
}

impl ReadMode {
    pub fn of(operation: &Operation) -> Option<ReadMode> {
        let Operation::Edit { edit: Edit { change: Change::Run { program }, .. }, .. } = operation else { return None };
        [ReadMode::WithElements, ReadMode::WithoutElements].into_iter().find(|mode| program == mode.program())
    }

    pub fn operation(self, key: Key) -> Operation {
        run(key, Bytes::from_static(self.program()))
    }

    /// A MessagePack string.
    fn program(self) -> &'static [u8] {
        match self {
            ReadMode::WithElements => b"\xa4Read",
            ReadMode::WithoutElements => b"\xa8Describe",
        }
    }
}

/// The subset of the Redis API's programs that clients send.
#[derive(Serialize)]
enum Program {
    Commands(Vec<Vec<Bytes>>),
    Mergeable { key: Bytes, mode: Mode, steps: Vec<Step> },
}

#[derive(Serialize)]
enum Mode {
    Atomic,
}

#[derive(Serialize)]
enum Step {
    Command(Vec<Bytes>),
}

/// The replies that their commands can give.
#[derive(Deserialize)]
enum Reply {
    Integer(i64),
    Status(IgnoredAny),
    Null,
    Error(String),
}

/// Stores a whole collection atomically. Unless `replaces` is set, a key that has a value is left unchanged.
pub fn write(key: Key, contents: &Contents, expires_ms: Option<u64>, replaces: bool) -> Operation {
    write_encoded(key, contents.encode(), expires_ms, replaces)
}

/// Like [`write()`], for encoded contents of any type.
pub fn write_encoded(key: Key, contents: Bytes, expires_ms: Option<u64>, replaces: bool) -> Operation {
    // The command takes 0 for no expiry.
    let expires_ms = expires_ms.map_or(0, |ms| ms.clamp(1, i64::MAX as u64)).to_string();
    let mode = if replaces { "REPLACE" } else { "NX" };
    let command = vec!["kv.restore".into(), contents, expires_ms.into(), mode.into()];
    run(key, Program::Commands(vec![command]).encode())
}

/// `SET` with an exact expiry time, or `DEL` if there is no value.
pub fn write_string(key: Key, value: Option<Bytes>, expires_ms: Option<u64>) -> Operation {
    let command = match (value, expires_ms.map(|ms| ms.clamp(1, i64::MAX as u64))) {
        (None, _) => vec!["delex".into()],
        (Some(value), None) => vec!["set".into(), value],
        (Some(value), Some(at_ms)) => vec!["set".into(), value, "PXAT".into(), at_ms.to_string().into()],
    };
    run(key, Program::Commands(vec![command]).encode())
}

/// `SET NX` with an exact expiry time.
pub fn create_string(key: Key, value: Bytes, expires_ms: u64) -> Operation {
    let at_ms = expires_ms.clamp(1, i64::MAX as u64).to_string();
    run(key, Program::Commands(vec![vec!["set".into(), value, "NX".into(), "PXAT".into(), at_ms.into()]]).encode())
}

/// Runs Redis commands atomically, each without its key. All must be mergeable and reply a number.
pub fn update(key: Key, commands: Vec<Vec<Bytes>>) -> Operation {
    let steps = commands.into_iter().map(Step::Command).collect();
    let program = Program::Mergeable { key: key.name.clone(), mode: Mode::Atomic, steps };
    run(key, program.encode())
}

/// `None` unless the operation runs a program. A coordinator needs only this, so it does not decode the program.
#[inline]
pub fn program_kind(operation: &Operation) -> Option<ProgramKind> {
    /// The MessagePack header of the variant `Mergeable`.
    const MERGEABLE: &[u8] = b"\x81\xa9Mergeable";
    let Operation::Edit { edit: Edit { change: Change::Run { program }, .. }, .. } = operation else { return None };
    Some(if program.starts_with(MERGEABLE) { ProgramKind::Mergeable } else { ProgramKind::Exclusive })
}

impl Program {
    fn encode(&self) -> Bytes {
        msgpack::encode(self).into()
    }
}

/// Whether a [`write()`] stored the collection, given the result of its program. `None` if the result is malformed.
pub fn was_written(replies: &[u8]) -> Option<Result<bool, Failure>> {
    last_number(replies).map(|written| Ok(written? != 0))
}

/// The first error among the replies of a program, or else the last reply. `None` if they are malformed.
pub fn last_number(replies: &[u8]) -> Option<Result<i64, Failure>> {
    let replies = msgpack::decode::<Vec<Reply>>(replies).ok()?;
    let is_partial = replies.iter().any(|reply| matches!(reply, Reply::Integer(_)));
    let error = replies.iter().find(|reply| matches!(reply, Reply::Error(_)));
    Some(match error.or(replies.last())? {
        Reply::Integer(number) => Ok(*number),
        Reply::Status(_) => Ok(1),
        Reply::Null => Ok(0),
        Reply::Error(error) => {
            let rest = if is_partial { "; the request's other changes were applied" } else { "" };
            Err(Failure::parse(&format!("{}{rest}", error.strip_prefix("ERR ").unwrap_or(error))))
        }
    })
}

/// The error for a read of a type that [`Contents`] cannot hold.
pub fn unexpected_stream(key: &Key) -> Failure {
    Failure::WrongType(format!(
        "{key} is a Redis stream, JSON document or Bloom filter; read it with Redis commands, a current \
         `kv-cli read`, or `Get::typed`"
    ))
}

fn run(key: Key, program: Bytes) -> Operation {
    let (condition, change) = (Condition::Always, Change::Run { program });
    Operation::Edit { key, edit: Edit { condition, change, fetch: false, on_siblings: OnSiblings::Newest } }
}

#[cfg(test)]
mod tests {
    use kv_core::collection::PageError;

    use super::*;
    use crate::message::ReplicaError;

    fn program(operation: &Operation) -> &[u8] {
        let Operation::Edit { edit: Edit { change: Change::Run { program }, .. }, .. } = operation else {
            panic!("{operation:?} has no program");
        };
        program
    }

    #[test]
    fn programs_keep_their_bytes() {
        let key = || Key::bare("k");
        let update = update(key(), vec![vec!["incr".into()]]);
        assert_eq!(program(&update), b"\x81\xa9Mergeable\x93\xc4\x01k\xa6Atomic\x91\x81\xa7Command\x91\xc4\x04incr");
        assert_eq!(program_kind(&update), Some(ProgramKind::Mergeable));

        let restore = write(key(), &Contents::List(vec!["Mergeable".into()]), None, true);
        assert!(program(&restore).starts_with(b"\x81\xa8Commands\x91\x94\xc4\x0akv.restore"));
        assert_eq!(program_kind(&restore), Some(ProgramKind::Exclusive));

        assert_eq!(program(&ReadMode::WithElements.operation(key())), b"\xa4Read");
        assert_eq!(program(&ReadMode::WithoutElements.operation(key())), b"\xa8Describe");
        assert_eq!(program_kind(&Operation::Get { key: key() }), None);
    }

    /// A coordinator of release 0.1.7 reports a replica's refusal with that refusal's text.
    #[test]
    fn missing_pages_have_one_text() {
        assert_eq!(ReplicaError::MissingPages.to_string(), PageError::Missing.to_string());
    }
}
