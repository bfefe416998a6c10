//! The state of the Redis API that spans a node's connections and involves other nodes.
//!
//! | module | job |
//! |---|---|
//! | `gate` | which formats every member supports |
//! | `waiters`, `wake_routes` | the clients that are blocked on a key, and the nodes that have them |
//! | `publisher`, `peer_queue`, `receiver` | both ends of the numbered pub/sub messages between nodes |
//! | `own_filter`, `peer_filters` | which nodes may have subscribers of a channel |
//! | `broker`, `mailbox` | this node's subscriptions, and each subscriber's queue |
//! | `receiver_counts` | how many subscribers the message of a script will reach |
//! | `isolation` | when a node that is cut off disconnects its subscribers |
//! | `repeats` | the commands that a Cluster client sends to every primary |
//! | `unresolved` | the keys whose last write had an unknown outcome |
//! | `replication` | how many primaries have stored a write |
//! | `script_cache` | the Lua scripts that clients have loaded |
//! | `topology`, `slots` | the nodes that Sentinel and Cluster clients should use |
//! | `requests` | the operations that ask other nodes |

pub mod broker;
mod gate;
mod isolation;
pub mod mailbox;
mod own_filter;
mod peer_filters;
mod peer_queue;
mod publisher;
mod receiver;
mod receiver_counts;
mod repeats;
mod replication;
mod requests;
pub mod script_cache;
mod slots;
mod strict;
mod topology;
mod unresolved;
pub mod waiters;
mod wake_routes;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};

use futures_util::future::BoxFuture;
use kv_config::NodeConfig;
use kv_core::collection::Environment;
use kv_storage::{Engine, StorageError};
use kv_wire::peer::{ClientFilter, ClientQuery, MatchedClients};

use self::broker::Broker;
pub use self::gate::{Feature, FeatureGate};
pub use self::own_filter::FilterVersion;
pub(crate) use self::own_filter::LinkId;
use self::peer_filters::PeerFilters;
use self::publisher::ClientPublishers;
pub use self::publisher::Publisher;
use self::receiver::Positions;
use self::repeats::ExpectedRepeats;
pub use self::slots::SlotMap;
use self::topology::Discovery;
pub use self::topology::Topology;
use self::unresolved::UnresolvedWrites;
use self::waiters::Waiters;
use crate::groups::{GroupsHandle, NonAtomicTransactions};
use crate::store::pages::PageStore;

/// This node's Redis connections.
pub trait ClientDirectory: Send + Sync {
    fn query(&self, query: &ClientQuery) -> MatchedClients;

    /// Resolves once the killed connections that match have no command in progress.
    fn await_killed(&self, filters: &[ClientFilter]) -> BoxFuture<'static, ()>;
}

pub struct RedisState {
    pub pages: Arc<PageStore>,
    pub gate: Arc<FeatureGate>,
    pub waiters: Waiters,
    pub scripts: script_cache::ScriptCache,
    pub broker: Broker,
    pub(crate) publishers: ClientPublishers,
    pub(crate) peer_filters: PeerFilters,
    positions: Mutex<Positions>,
    pub repeats: ExpectedRepeats,
    pub discovery: Discovery,
    pub unresolved: UnresolvedWrites,
    /// Set by the first Redis connection.
    pub clients: OnceLock<Box<dyn ClientDirectory>>,
    /// Raising it makes the cached function libraries outdated.
    pub function_changes: AtomicU64,
    pub groups: GroupsHandle,
    pub non_atomic: NonAtomicTransactions,
}

impl RedisState {
    pub fn open(engine: Arc<dyn Engine>) -> Result<RedisState, StorageError> {
        let gate = Arc::new(FeatureGate::load(&*engine)?);
        let pages = Arc::new(PageStore::new(engine));
        let (waiters, broker, discovery, unresolved, clients, groups, non_atomic) = Default::default();
        Ok(RedisState {
            pages,
            gate,
            waiters,
            scripts: Default::default(),
            broker,
            publishers: ClientPublishers::default(),
            peer_filters: PeerFilters::default(),
            positions: Mutex::default(),
            repeats: ExpectedRepeats::default(),
            discovery,
            unresolved,
            clients,
            function_changes: 0.into(),
            groups,
            non_atomic,
        })
    }

    pub fn environment(&self, config: &NodeConfig, seed: u64) -> Environment {
        let (node, bytes_max) = (config.id, config.limits.message_bytes_max as usize / 4);
        Environment { node, pages: self.pages.clone(), bytes_max, seed, writer: None }
    }
}
