//! All elements of a collection, independent of how it is stored.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Collection, End, Kind, PageError, PageResult, WRONG_TYPE};
use crate::msgpack;

/// Nodes and clients exchange this, so variant names must not change.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Contents {
    Hash(Vec<(Bytes, Bytes)>),
    Set(Vec<Bytes>),
    /// Lowest score first.
    SortedSet(Vec<(Bytes, f64)>),
    List(Vec<Bytes>),
}

/// The types that [`Contents`] can hold.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ContentsKind {
    Hash = 1,
    Set = 2,
    SortedSet = 3,
    List = 4,
}

impl ContentsKind {
    /// The reply of `TYPE`.
    pub fn name(self) -> &'static str {
        Kind::from(self).name()
    }
}

impl From<ContentsKind> for Kind {
    fn from(kind: ContentsKind) -> Kind {
        Kind::ALL[kind as usize - 1]
    }
}

impl Contents {
    /// The elements that commands see.
    pub fn of(collection: &Collection) -> PageResult<Contents> {
        let (all, copy) = (0..collection.len(), Bytes::copy_from_slice);
        Ok(match collection.kind() {
            Kind::Hash => {
                Contents::Hash(collection.all_members()?.iter().map(|m| (copy(m.name()), copy(m.value()))).collect())
            }
            Kind::Set => Contents::Set(collection.all_members()?.iter().map(|member| copy(member.name())).collect()),
            Kind::SortedSet => {
                Contents::SortedSet(collection.by_rank(all, false)?.iter().map(|(m, s)| (copy(m), *s)).collect())
            }
            Kind::List => Contents::List(collection.elements(all, End::Front)?),
            _ => return Err(PageError::Unreadable(WRONG_TYPE.into())),
        })
    }

    /// Includes the elements that are being moved. A copy without them would lose one if its move failed.
    pub fn with_reserved(collection: &Collection) -> PageResult<Contents> {
        let mut collection = collection.clone();
        collection.put_back_overdue(u64::MAX)?;
        Contents::of(&collection)
    }

    /// From a value that has all its pages attached, as in a backup.
    pub fn from_whole(value: &Bytes) -> PageResult<Contents> {
        Contents::with_reserved(&Collection::from_whole(value)?)
    }

    pub fn kind(&self) -> ContentsKind {
        match self {
            Contents::Hash(_) => ContentsKind::Hash,
            Contents::Set(_) => ContentsKind::Set,
            Contents::SortedSet(_) => ContentsKind::SortedSet,
            Contents::List(_) => ContentsKind::List,
        }
    }

    pub fn len(&self) -> usize {
        match self {
            Contents::Hash(fields) => fields.len(),
            Contents::SortedSet(members) => members.len(),
            Contents::Set(elements) | Contents::List(elements) => elements.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn encode(&self) -> Bytes {
        msgpack::encode(self).into()
    }

    pub fn decode(bytes: &[u8]) -> PageResult<Contents> {
        match msgpack::decode(bytes) {
            Ok(Contents::SortedSet(members)) if members.iter().any(|(_, score)| score.is_nan()) => {
                Err(PageError::Corrupt)
            }
            decoded => decoded.map_err(|_| PageError::Corrupt),
        }
    }
}
