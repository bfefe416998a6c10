//! The node's side of a backup. `kv-client` merges what the nodes send, and `kv-cli` writes it.

pub mod archivist;
