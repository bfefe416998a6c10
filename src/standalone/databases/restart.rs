//! Undoes `CONFIG SET` at a restart, as Redis does by forgetting it. KV stores these parameters with the databases.
//!
//! A single node applies its directives again. In a cluster, the crash of one node must not change what the others do,
//! so a value lasts until every node has restarted with the same directive. The exception is eviction, which cannot be
//! undone: any restart ends it for the keys that the directives protect.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use kv_client::Builder;
use kv_coordination::api::{self, Session};
use kv_coordination::registry;
use kv_coordination::tree::{CreateMode, Path};
use kv_core::bucket::EvictionOrder;
use kv_core::id::NodeId;
use kv_core::key::DEFAULT_BUCKET;
use kv_node::NodeHandle;
use kv_node::runtime::tasks;
use kv_transactions::state::EventFilter;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::properties::{EVENTS, LIMIT, await_lease, is_shared, set};
use crate::directory::Directory;
use crate::error::Result;
use crate::options::Options;
use crate::options::memory::Limit;

/// The directory's file with the last directives that were also the cluster's limit.
const AGREED: &str = "maxmemory-agreed";
/// A node with a full disk may get no lease, and must still serve reads.
const SINGLE_NODE_WAIT: Duration = Duration::from_secs(20);
/// A node of a cluster must start without the others.
const CLUSTER_WAIT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// After this many failures the stored values stay, and the log says so.
const ATTEMPTS_MAX: u32 = 20;

impl Limit {
    /// Orders the limits by the keys that they can evict: none, those with a TTL, or all.
    fn reach(self) -> u8 {
        match self.policy.order() {
            _ if self.max_bytes == 0 => 0,
            EvictionOrder::None => 0,
            EvictionOrder::VolatileLru | EvictionOrder::Ttl => 1,
            EvictionOrder::Lru => 2,
        }
    }

    /// Takes from `directives` only what ends evictions.
    fn relaxed_by(self, directives: Limit) -> Limit {
        if self.reach() == 0 {
            return self;
        }
        if directives.max_bytes == 0 {
            return directives;
        }
        let policy = if directives.reach() < self.reach() { directives.policy } else { self.policy };
        Limit { max_bytes: self.max_bytes.max(directives.max_bytes), policy }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{} maxmemory-policy {}", self.max_bytes, self.policy)
    }
}

/// The nodes that have restarted with `directive` while the cluster had `stored`. It is the content of a znode.
#[derive(Default, Serialize, Deserialize)]
struct Tally {
    stored: String,
    directive: String,
    nodes: BTreeSet<NodeId>,
}

struct Restart {
    node: NodeHandle,
    client: Builder,
    limit: Limit,
    events: EventFilter,
    /// False for a node that has joined with other directives, which must not lift the limit of a cache.
    was_limit_agreed: bool,
}

/// Call it once for each process, after [`configure`](super::configure). If the coordination service is unavailable, it
/// continues in the background.
pub async fn undo_config_set(
    options: &Options,
    directory: &Directory,
    node: &NodeHandle,
    client: &Builder,
) -> Result<()> {
    let limit = options.memory.limit;
    if Limit::stored(node) == limit
        && let Err(error) = directory.write(AGREED, &limit.to_string())
    {
        log::warn!("a restart may not restore maxmemory: {error}");
    }
    // A node that has just joined takes the cluster's values.
    if !is_shared(node) || directory.store_starts()? <= 1 {
        return Ok(());
    }
    let was_limit_agreed = directory.read(AGREED)? == Some(limit.to_string());
    let restart =
        Restart { node: node.clone(), client: client.clone(), limit, events: options.events, was_limit_agreed };
    let wait = if restart.is_alone() { SINGLE_NODE_WAIT } else { CLUSTER_WAIT };
    _ = timeout(wait, tasks::spawn(async move { restart.run().await })).await;
    Ok(())
}

impl Restart {
    async fn run(&self) {
        for attempt in 1..=ATTEMPTS_MAX {
            // The saved ring may lack the last `CONFIG SET`. A node with a lease has the current one.
            await_lease(&self.node).await;
            match self.restore_limit().await.and(self.restore_events().await) {
                Ok(()) => return,
                Err(error) if attempt == ATTEMPTS_MAX => {
                    log::error!("{LIMIT} or {EVENTS} may differ from the directives; use CONFIG SET: {error}");
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn restore_limit(&self) -> Result<()> {
        let mut stored = Limit::stored(&self.node);
        let relaxed = stored.relaxed_by(self.limit);
        if !self.is_alone() && self.was_limit_agreed && relaxed != stored {
            self.set_limit(relaxed).await?;
            stored = relaxed;
        }
        if self.is_due(LIMIT, &stored.to_string(), &self.limit.to_string()).await? {
            self.set_limit(self.limit).await?;
        }
        Ok(())
    }

    async fn set_limit(&self, limit: Limit) -> Result<()> {
        set(&[DEFAULT_BUCKET.into()], &limit.properties(), &self.node, &self.client).await?;
        log::info!("the restart has set {LIMIT} {limit}");
        Ok(())
    }

    async fn restore_events(&self) -> Result<()> {
        let classes = self.node.ring.load().buckets.databases().initial_keyspace_events.clone();
        let stored = classes.and_then(|classes| EventFilter::parse(classes.0.as_bytes())).unwrap_or_default();
        if !self.is_due(EVENTS, &format!("\"{stored}\""), &format!("\"{}\"", self.events)).await? {
            return Ok(());
        }
        // The stored value changes before the databases do, so a later comparison would not notice a failure.
        let mut attempts = 1;
        while let Err(error) = kv_redis::set_all_notifications(&self.node, self.events).await {
            if attempts == ATTEMPTS_MAX {
                log::error!("{EVENTS} may differ from the directive; use CONFIG SET: {error}");
                return Ok(());
            }
            attempts += 1;
            sleep(RETRY_DELAY).await;
        }
        log::info!("the restart has set {EVENTS} \"{}\"", self.events);
        Ok(())
    }

    fn is_alone(&self) -> bool {
        self.node.ring.load().ring.members().len() == 1
    }

    /// Whether the directive must replace the stored value now.
    async fn is_due(&self, name: &str, stored: &str, directive: &str) -> Result<bool> {
        if self.is_alone() {
            return Ok(stored != directive);
        }
        let session = self.node.gateway.shared_session().load_full().ok_or("the node has no session")?;
        let path = format!("{}/restarts-{name}", registry::ROOT).parse::<Path>().map_err(|error| error.to_string())?;
        let is_due = self.count(&**session, &path, stored, directive).await.map_err(|error| error.to_string())?;
        if !is_due && stored != directive {
            log::warn!(
                "the cluster keeps {name} {stored} until every node has restarted with the same directive. To apply \
                 this node's now, send `CONFIG SET {name} {directive}`"
            );
        }
        Ok(is_due)
    }

    /// Adds this node to the tally, and returns whether it was the last. The writes are conditional, so of several
    /// nodes that start together, one sees all the others.
    async fn count(
        &self,
        session: &dyn Session,
        path: &Path,
        stored: &str,
        directive: &str,
    ) -> std::result::Result<bool, api::Error> {
        let mut tally = Tally::default();
        let mut version = None;
        if session.exists(path).await?.value.is_some() {
            let content = session.get(path).await?.value;
            tally = serde_json::from_slice(&content.data).unwrap_or_default();
            version = Some(content.stat.version);
        }
        if tally.stored != stored || tally.directive != directive {
            tally = Tally { stored: stored.into(), directive: directive.into(), nodes: BTreeSet::new() };
        }
        tally.nodes.insert(self.node.config.node.id);
        let is_complete = self.node.ring.load().ring.members().iter().all(|member| tally.nodes.contains(&member.node));
        // A tally that stayed would count these restarts for a later `CONFIG SET` of the same value.
        if is_complete || stored == directive {
            if version.is_some() {
                session.delete(path, version).await?;
            }
            return Ok(stored != directive);
        }
        let data = serde_json::to_vec(&tally).expect("strings and numbers can be encoded").into();
        if version.is_some() {
            session.set(path, data, version).await?;
        } else {
            session.create(path, data, CreateMode::Persistent).await?;
        }
        Ok(false)
    }
}
