//! Messages between nodes.
//!
//! Actors send through [`stores`], and other code through `peer_calls`. [`inbound`] receives, and passes what is not
//! for an actor to `peer_server`. Each connection queues its messages in an [`outbox`].

pub mod inbound;
pub mod outbox;
pub(crate) mod peer_calls;
pub(crate) mod peer_server;
pub mod stores;
