//! Background work that restores and moves the replicas of keys.
//!
//! [`handoff`] delivers hints, [`anti_entropy`] repairs replicas, and [`reap`] purges tombstones. [`transfer`] and
//! [`drain`] move the data of a rebalance. [`work`] executes the steps of transfers and repairs.

pub mod anti_entropy;
pub mod drain;
pub mod handoff;
pub mod reap;
pub mod transfer;
pub mod work;
