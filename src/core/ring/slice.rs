//! The assignment of one partition, including any transfer in progress.
//!
//! A partition moves in phases, each in a new ring epoch:
//!
//! | phase | `owners` | others | reads go to | writes go to |
//! |---|---|---|---|---|
//! | stable | old | | `owners` | `owners` |
//! | [`Motion::Pending`] | old | new, arriving | `owners` | both sets, with a quorum in each |
//! | [`Motion::Switched`] | new | old, departing | `owners` | both sets, with a quorum in each |
//! | stable, with `draining` | new | | `owners` | `owners` |
//!
//! `owners` are always the primaries that serve reads and assign dots. The conditions for entering each phase are in
//! [`change`](super::change).

use std::fmt::{self, Display};
use std::str::FromStr;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::{Epoch, StoreId};

/// The replicas of a partition. `M` is a store ID or, inside a ring or record, an index into its member list.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Slice<M = StoreId> {
    /// The primaries that serve reads, in preference order.
    pub owners: Vec<M>,
    /// During a transfer, the second set of primaries that writes must reach.
    pub motion: Option<Motion<M>>,
    /// Stores that are not primaries but may still hold some of the partition. They accept no writes, send their data
    /// to the primaries and then delete it.
    pub draining: Vec<M>,
    /// The epoch in which `owners` or `motion` last changed, or zero. Requests for this partition carry it.
    pub since: Epoch,
}

/// The phase of a partition transfer. A position that does not change has the same store in both sets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Motion<M = StoreId> {
    /// The new primaries. They accept writes and copy the existing data while the old ones serve reads.
    Pending(Vec<M>),
    /// The old primaries. They accept writes until every node knows that the new ones serve reads.
    Switched(Vec<M>),
}

impl<M> Motion<M> {
    /// The primaries that do not serve reads.
    pub fn others(&self) -> &[M] {
        match self {
            Motion::Pending(others) | Motion::Switched(others) => others,
        }
    }
}

impl<M> Slice<M> {
    /// A slice that has never moved.
    pub fn at_rest(owners: Vec<M>) -> Slice<M> {
        Slice { owners, motion: None, draining: vec![], since: Epoch::default() }
    }

    /// The primaries that do not serve reads; empty unless a transfer is in progress.
    pub fn others(&self) -> &[M] {
        self.motion.as_ref().map_or(&[], Motion::others)
    }

    /// Whether the partition is pending to fewer primaries than it has.
    pub(crate) fn is_shrinking(&self) -> bool {
        matches!(&self.motion, Some(Motion::Pending(others)) if others.len() < self.owners.len())
    }

    /// Every member that the slice mentions, possibly with duplicates.
    pub fn named(&self) -> impl Iterator<Item = &M> {
        self.owners.iter().chain(self.others()).chain(&self.draining)
    }

    /// Maps the members through `name`. Returns `None` if that fails for any member.
    pub fn rename<T>(&self, name: impl Fn(&M) -> Option<T>) -> Option<Slice<T>> {
        let all = |members: &[M]| members.iter().map(&name).collect::<Option<Vec<T>>>();
        let motion = match &self.motion {
            None => None,
            Some(Motion::Pending(others)) => Some(Motion::Pending(all(others)?)),
            Some(Motion::Switched(others)) => Some(Motion::Switched(all(others)?)),
        };
        Some(Slice { owners: all(&self.owners)?, motion, draining: all(&self.draining)?, since: self.since })
    }
}

/// The text and JSON form. `0,1,2>0,1,3-4@0.7` has primaries 0, 1 and 2, is pending to 0, 1 and 3, has 4 draining, and
/// last changed in epoch 0.7. `<` in place of `>` means switched. Empty parts are omitted.
impl Display for Slice<u16> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        list(f, "", &self.owners)?;
        match &self.motion {
            Some(Motion::Pending(others)) => list(f, ">", others)?,
            Some(Motion::Switched(others)) => list(f, "<", others)?,
            None => {}
        }
        if !self.draining.is_empty() {
            list(f, "-", &self.draining)?;
        }
        if self.since != Epoch::default() { write!(f, "@{}", self.since) } else { Ok(()) }
    }
}

fn list(f: &mut fmt::Formatter, sign: &str, members: &[u16]) -> fmt::Result {
    f.write_str(sign)?;
    for (i, member) in members.iter().enumerate() {
        write!(f, "{}{member}", if i > 0 { "," } else { "" })?;
    }
    Ok(())
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{0}' is not a valid partition assignment")]
pub struct BadSlice(String);

impl FromStr for Slice<u16> {
    type Err = BadSlice;

    fn from_str(text: &str) -> Result<Slice<u16>, BadSlice> {
        parse(text).ok_or_else(|| BadSlice(text.into()))
    }
}

fn parse(text: &str) -> Option<Slice<u16>> {
    let (text, since) = match text.split_once('@') {
        Some((text, since)) => (text, since.parse().ok()?),
        None => (text, Epoch::default()),
    };
    let (text, draining) = match text.split_once('-') {
        Some((text, draining)) => (text, members(draining)?),
        None => (text, vec![]),
    };
    let (owners, motion) = if let Some((owners, others)) = text.split_once('>') {
        (owners, Some(Motion::Pending(members(others)?)))
    } else if let Some((owners, others)) = text.split_once('<') {
        (owners, Some(Motion::Switched(members(others)?)))
    } else {
        (text, None)
    };
    Some(Slice { owners: members(owners)?, motion, draining, since })
}

fn members(list: &str) -> Option<Vec<u16>> {
    if list.is_empty() {
        return Some(vec![]);
    }
    list.split(',').map(|number| number.parse().ok()).collect()
}

impl Serialize for Slice<u16> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Slice<u16> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Slice<u16>, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn some_members() -> impl Strategy<Value = Vec<u16>> {
        proptest::collection::vec(any::<u16>(), 0..4)
    }

    proptest! {
        #[test]
        fn text_form_round_trips(
            owners in some_members(), others in some_members(), motion in 0..3, draining in some_members(),
            generation: u32, counter: u64,
        ) {
            let motion = match motion {
                0 => None,
                1 => Some(Motion::Pending(others)),
                _ => Some(Motion::Switched(others)),
            };
            let slice = Slice { owners, motion, draining, since: Epoch { generation, counter } };
            prop_assert_eq!(slice.to_string().parse(), Ok(slice));
        }
    }

    #[test]
    fn text_form_omits_empty_parts() {
        assert_eq!(Slice::at_rest(vec![0u16, 1, 2]).to_string(), "0,1,2");
        let motion = Some(Motion::Pending(vec![0, 1, 3]));
        let since = Epoch { generation: 0, counter: 7 };
        assert_eq!(Slice { owners: vec![0, 1, 2], motion, draining: vec![4], since }.to_string(), "0,1,2>0,1,3-4@0.7");
        for bad in ["a", "0,,1", "0,1@", "0@7", "0>1>2", "0,65536"] {
            assert_eq!(bad.parse::<Slice<u16>>(), Err(BadSlice(bad.into())));
        }
    }
}
