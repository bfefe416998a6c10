//! Causality tracking with dotted version vectors (Almeida, Baquero, Gonçalves, Preguiça, Fonte, "Scalable and accurate
//! causality tracking for eventually consistent stores", 2014).
//!
//! Every write gets a [`Dot`]: an [`Actor`] ID and that actor's next counter value. A key's [`Object`] consists of its
//! siblings, each with its dot, and a causal [`Context`]: a [`VersionVector`] plus single dots, covering all writes
//! that the object has seen. In a [merge](Object::merge), a sibling survives if both objects hold it or the other
//! object's context does not cover its dot. Replicas always exchange whole objects, never a context without its
//! siblings.
//!
//! A vector entry `(actor, n)` asserts that the actor's first n writes were all seen, so a replica may [mint] an
//! actor's next dot only if it remembers all earlier ones. An actor therefore belongs to one key on one store, and only
//! for as long as that store cannot have lost a write. The replica stores its current actor next to the object as the
//! [`Record::mark`], which is never replicated. A restart, a failed fsync or dropping a copy after handoff invalidates
//! the mark, and the next write starts a new actor.
//!
//! Two kinds of write do not create siblings among themselves: *plain writes*, which have no causal context, and
//! *edits*, which are atomic read-modify-writes ([`fence`]). Together they are called *commands*. Of concurrent
//! commands, the last one by [hybrid logical clock](Timestamp) wins. A write with a causal context and a concurrent
//! command are kept as siblings.
//!
//! A [mergeable](crate::collection::merge) value is neither: concurrent ones are joined into one sibling.

mod actor;
mod clock;
mod context;
mod expiry;
pub mod fence;
mod form;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
pub mod mint;
mod object;
mod record;
mod vector;

pub use actor::{Actor, Dot};
pub use clock::wall_ms;
pub use clock::{Timestamp, from_wall_us, is_edit, next_edit};
pub use context::{BadContext, Context};
pub use object::{Clock, Malformed, Merged, Object, Payload, Sibling};
pub use record::{Record, Summary};
pub use vector::VersionVector;

#[cfg(test)]
mod tests;
