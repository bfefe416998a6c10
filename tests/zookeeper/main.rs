//! Tests the coordination service against a real ZooKeeper.
//!
//! The conformance suite shares one server, with a separate root per case. Tests that make the server fail start their
//! own. See `support/zookeeper.rs` for the requirements.

#[path = "../support/zookeeper.rs"]
mod server;
#[allow(dead_code, reason = "shared with other test targets")]
#[path = "../support/skip.rs"]
mod skip;
#[path = "../support/wait.rs"]
mod wait;

mod conformance;
mod ending;
mod ensemble;
mod outcomes;
mod relay;
mod restarting;
mod roots;
mod servers;
