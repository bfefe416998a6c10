//! Tests the coordination service against a real ZooKeeper.
//!
//! The conformance suite shares one server, with a separate root per case. Tests that make the server fail start their
//! own. See `support/zookeeper.rs` for the requirements.

mod conformance;
mod ending;
mod ensemble;
mod outcomes;
mod restarting;
mod roots;

fn path(text: &str) -> kv_coordination::tree::Path {
    text.parse().expect("a path")
}
