//! What `kv-server redis` and the connections of its node share.

use std::sync::atomic::AtomicU32;

use tokio::sync::watch;

use super::{acl, persistence};

/// Applies wherever Redis's behavior could evict a key, replace a file or turn a client away that release 0.1.6 kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Behavior {
    #[default]
    Redis,
    /// That of release 0.1.6, for the directories that it has created.
    Released,
}

pub struct Standalone {
    pub behavior: Behavior,
    /// Whether clients on other machines are refused while the default user has no password.
    pub is_protected: bool,
    /// Whether the Cluster and Sentinel commands are refused for as long as the node is the only member.
    pub hides_cluster: bool,
    /// `min-replicas-to-write`.
    pub replicas_min: AtomicU32,
    /// Further values for `CONFIG GET`.
    pub parameters: Vec<(&'static str, String)>,
    /// Set by `SHUTDOWN`.
    pub is_stopping: watch::Sender<bool>,
    pub access: acl::Settings,
    pub persistence: persistence::Settings,
}
