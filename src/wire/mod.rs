//! What travels between programs: length-delimited MessagePack.
//!
//! A connection opens with a [`handshake`], then carries [`frame`]s in both directions. A frame holds a batch of
//! [`message`]s, so that a burst of operations costs one system call and one length check. [`exchange`] is how two stores find
//! what they hold differently, [`heartbeat`] how nodes hear each other's clocks. [`report`]s are what operators look at, [`tree`] is what
//! they ask of the coordination service, [`change`] what they ask of the ring, [`list`] what a listing asks, [`access`] is about users.
//! [`net`] is the seam to real or
//! simulated sockets, [`tls`] encrypts them and tells who is there, [`servers`] is how people write where nodes are, [`stranger`]
//! who speaks something else.

pub mod access;
pub mod change;
pub mod dial;
pub mod exchange;
pub mod frame;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
pub mod handshake;
pub mod heartbeat;
pub mod join;
pub mod list;
pub mod message;
pub mod net;
pub mod report;
pub mod servers;
pub mod stranger;
pub mod tls;
pub mod tree;
