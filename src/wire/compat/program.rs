//! The types that released programs and their error replies carry as raw bytes and as text. The tests pin both what
//! this release writes and what it reads.

use kv_core::collection::WRONG_TYPE;
use kv_core::path::ProgramKind;
use kv_core::request::{Change, Edit, Operation};

/// The MessagePack header of the enum variant `Mergeable`.
const MERGEABLE_PROGRAM: &[u8] = b"\x81\xa9Mergeable";

/// `None` unless the operation runs a program.
#[inline]
pub fn program_kind(operation: &Operation) -> Option<ProgramKind> {
    let Operation::Edit { edit: Edit { change: Change::Run { program }, .. }, .. } = operation else { return None };
    Some(if program.starts_with(MERGEABLE_PROGRAM) { ProgramKind::Mergeable } else { ProgramKind::Exclusive })
}

/// The Redis error replies that decide how a command continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyError {
    WrongType,
    /// The command had no effect, and may succeed later.
    Transient,
}

impl ReplyError {
    pub fn of(message: &str) -> Option<ReplyError> {
        match message.split_once(' ')? {
            ("NOREPLICAS" | "TRYAGAIN", _) => Some(ReplyError::Transient),
            _ => (message == WRONG_TYPE).then_some(ReplyError::WrongType),
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_core::collection::{Contents, Kind, PageError, wrong_type};
    use kv_core::compat::is_wrong_type;
    use kv_core::id::NodeId;
    use kv_core::key::Key;
    use kv_core::msgpack;
    use kv_core::request::Failure;

    use super::*;
    use crate::collection::{self, ReadMode};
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
        let update = collection::update(key(), vec![vec!["incr".into()]]);
        assert_eq!(program(&update), b"\x81\xa9Mergeable\x93\xc4\x01k\xa6Atomic\x91\x81\xa7Command\x91\xc4\x04incr");
        assert_eq!(program_kind(&update), Some(ProgramKind::Mergeable));

        let restore = collection::write(key(), &Contents::List(vec!["Mergeable".into()]), None, true);
        assert!(program(&restore).starts_with(b"\x81\xa8Commands\x91\x94\xc4\x0akv.restore"));
        assert_eq!(program_kind(&restore), Some(ProgramKind::Exclusive));

        assert_eq!(program(&ReadMode::WithElements.operation(key())), b"\xa4Read");
        assert_eq!(program(&ReadMode::WithoutElements.operation(key())), b"\xa8Describe");
        assert_eq!(program_kind(&Operation::Get { key: key() }), None);
    }

    #[test]
    fn page_errors_keep_their_bytes() {
        let missing = &b"\x81\xabUnavailable\x92\x02\xd9\x30the replica lacks this version of the collection"[..];
        let corrupt = &b"\x81\xabUnavailable\x92\x02\xb9the collection is corrupt"[..];
        for (error, bytes) in [(PageError::Missing, missing), (PageError::Corrupt, corrupt)] {
            assert_eq!(rmp_serde::to_vec(&error.clone().failure(NodeId(2))).unwrap(), bytes);
            let failure = msgpack::decode::<Failure>(bytes).unwrap();
            assert_eq!(PageError::of(&failure), Some(error));
        }
        // A coordinator reports a replica's refusal with that refusal's text.
        assert_eq!(ReplicaError::MissingPages.to_string(), "the replica lacks this version of the collection");
        assert_eq!(PageError::of(&PageError::Unreadable("disk".into()).failure(NodeId(2))), None);
        assert_eq!(PageError::of(&Failure::Invalid("the collection is corrupt".into())), None);
    }

    #[test]
    fn a_wrong_type_keeps_its_prefix() {
        let released = "WRONGTYPE Operation against a key holding the wrong kind of value";
        let failure = wrong_type(&[Kind::Hash as u8]);
        assert!(failure.to_string().starts_with(&format!("{released}: it is a Redis hash")), "{failure}");
        assert!(is_wrong_type(&failure) && !is_wrong_type(&Failure::Invalid("w=0".into())));
        assert_eq!(WRONG_TYPE, released);
    }

    #[test]
    fn error_replies_are_classified_by_their_code() {
        for (message, expected) in [
            ("WRONGTYPE Operation against a key holding the wrong kind of value", Some(ReplyError::WrongType)),
            ("NOREPLICAS write timed out", Some(ReplyError::Transient)),
            ("TRYAGAIN the node is stopping", Some(ReplyError::Transient)),
            ("UNKNOWN write timed out", None),
            ("ERR TRYAGAIN later", None),
            ("TRYAGAIN", None),
        ] {
            assert_eq!(ReplyError::of(message), expected, "{message}");
        }
    }
}
