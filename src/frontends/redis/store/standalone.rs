//! What `kv-server redis` and the connections of its node share.

use std::sync::atomic::AtomicU32;

use tokio::sync::watch;

use super::{acl, persistence};

pub struct Standalone {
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
