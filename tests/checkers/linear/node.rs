//! The sequential model of one znode.
//!
//! It omits what depends on the whole tree: revisions, and whether the parent exists (the workload never deletes one).

use bytes::Bytes;
use kv_coordination::tree::SessionId;
use stateright::semantics::SequentialSpec;

/// The node, or `None` if it does not exist.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Node(pub Option<Held>);

/// The state of an existing node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Held {
    pub data: Bytes,
    pub version: u64,
    /// The owning session, if the node is ephemeral.
    pub owner: Option<SessionId>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    Create {
        data: Bytes,
        owner: Option<SessionId>,
    },
    Set {
        data: Bytes,
        expected: Option<u64>,
    },
    Delete {
        expected: Option<u64>,
    },
    Get,
    Exists,
    /// A session ends.
    End(SessionId),
}

/// The result of an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ret {
    /// The version after a set.
    Version(u64),
    /// The result of a create, a delete or the end of a session.
    Done,
    /// The result of a get.
    Held(Held),
    /// The result of an exists: version and owner.
    Stat(Option<(u64, Option<SessionId>)>),
    /// The node to create already exists.
    Exists,
    /// The node does not exist.
    Missing,
    /// The node's version is not the expected one.
    BadVersion,
    /// A result that the single-node model never returns.
    Strange,
}

impl Node {
    fn at(&mut self, expected: Option<u64>) -> Result<&mut Held, Ret> {
        match &mut self.0 {
            None => Err(Ret::Missing),
            Some(held) if expected.is_some_and(|version| version != held.version) => Err(Ret::BadVersion),
            Some(held) => Ok(held),
        }
    }
}

impl SequentialSpec for Node {
    type Op = Op;
    type Ret = Ret;

    fn invoke(&mut self, op: &Op) -> Ret {
        match op {
            Op::Create { .. } if self.0.is_some() => Ret::Exists,
            Op::Create { data, owner } => {
                self.0 = Some(Held { data: data.clone(), version: 0, owner: *owner });
                Ret::Done
            }
            Op::Set { data, expected } => match self.at(*expected) {
                Ok(held) => {
                    (held.data, held.version) = (data.clone(), held.version + 1);
                    Ret::Version(held.version)
                }
                Err(refusal) => refusal,
            },
            Op::Delete { expected } => match self.at(*expected) {
                Ok(_) => {
                    self.0 = None;
                    Ret::Done
                }
                Err(refusal) => refusal,
            },
            Op::Get => self.0.clone().map_or(Ret::Missing, Ret::Held),
            Op::Exists => Ret::Stat(self.0.as_ref().map(|held| (held.version, held.owner))),
            Op::End(session) => {
                self.0.take_if(|held| held.owner == Some(*session));
                Ret::Done
            }
        }
    }
}
