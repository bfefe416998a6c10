//! The cluster's function libraries, which are stored in one znode.
//!
//! A node caches them from their first use. After a change, the writing node makes its peers' caches outdated before it
//! replies. A watch covers the peers that it could not reach, and restores.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use kv_core::msgpack;
use kv_lua::{Function, Library};
use kv_node::NodeHandle;
use kv_node::admin::gateway::GatewayConnection;
use kv_node::redis::script_cache::sha1_hex;
use kv_node::runtime::tasks;
use kv_wire::tree::{FUNCTIONS, FUNCTIONS_BYTES_MAX, TreeAnswer, TreeFailure, TreeRequest};
use tokio::sync::{Mutex, oneshot};
use tokio::time::{sleep, timeout};

use super::script_inputs::ScriptInputs;
use crate::error::{CommandError, CommandResult};

const WRITE_ATTEMPTS: usize = 100;
const WATCH_RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct FunctionCache {
    /// With the node's count of changes at the start of the read.
    catalog: RwLock<Option<(u64, Arc<Catalog>)>>,
    /// What this node has last tried to store. Reading it back needs no decoding.
    written: RwLock<Arc<Catalog>>,
    reading: Mutex<()>,
    /// Dropping it ends the watch.
    watch: OnceLock<oneshot::Sender<()>>,
}

pub type Libraries = Vec<Arc<Library>>;

#[derive(Default)]
pub struct Catalog {
    pub libraries: Libraries,
    /// The data of the znode.
    encoded: Bytes,
    /// By lowercase name. The first call builds it, so that a series of loads does not hash every library each time.
    entries: OnceLock<BTreeMap<Vec<u8>, ScriptInputs>>,
}

impl Catalog {
    fn new(libraries: Libraries) -> CommandResult<Catalog> {
        let mut names = HashSet::with_capacity(libraries.len());
        for Function { name, .. } in libraries.iter().flat_map(|library| &library.functions) {
            if !names.insert(name.to_ascii_lowercase()) {
                return Err(CommandError::other(format!("Function {name} already exists")));
            }
        }
        Ok(Catalog { encoded: encode(&libraries)?, libraries, entries: OnceLock::new() })
    }

    fn decode(encoded: Bytes) -> CommandResult<Catalog> {
        let damaged =
            |_| CommandError::other(format!("the znode {FUNCTIONS} holds no libraries; FUNCTION FLUSH overwrites it"));
        let libraries: Vec<Library> =
            if encoded.is_empty() { vec![] } else { msgpack::decode(&encoded).map_err(damaged)? };
        Ok(Catalog { libraries: libraries.into_iter().map(Arc::new).collect(), encoded, entries: OnceLock::new() })
    }

    pub fn function_count(&self) -> usize {
        self.libraries.iter().map(|library| library.functions.len()).sum()
    }

    /// The inputs of the script that calls a function.
    pub fn inputs(&self, name: &[u8]) -> Option<ScriptInputs> {
        self.entries.get_or_init(|| self.index()).get(&name.to_ascii_lowercase()).cloned()
    }

    fn index(&self) -> BTreeMap<Vec<u8>, ScriptInputs> {
        let mut entries = BTreeMap::new();
        for library in &self.libraries {
            let digest = Some(sha1_hex(&library.body()).into());
            let shared = ScriptInputs { digest, local_source: Some(library.body()), ..ScriptInputs::default() };
            for function in &library.functions {
                let entry = ScriptInputs { shebang: Some(function.shebang().into()), ..shared.clone() };
                entries.insert(function.name.to_ascii_lowercase().into(), entry);
            }
        }
        entries
    }
}

impl FunctionCache {
    /// The result of the last [`FunctionCache::load`].
    pub fn latest(&self) -> Arc<Catalog> {
        self.cached().unwrap_or_default().1
    }

    pub fn is_current(&self, node: &NodeHandle) -> bool {
        self.cached().is_some_and(|(changes, _)| changes == node.redis.function_changes.load(Ordering::SeqCst))
    }

    fn cached(&self) -> Option<(u64, Arc<Catalog>)> {
        self.catalog.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn decode(&self, encoded: Bytes) -> CommandResult<Arc<Catalog>> {
        let written = self.written.read().unwrap_or_else(PoisonError::into_inner).clone();
        let known = [self.latest(), written].into_iter().find(|catalog| catalog.encoded == encoded);
        known.map_or_else(|| Catalog::decode(encoded).map(Arc::new), Ok)
    }

    async fn refresh(&self, node: &NodeHandle) -> CommandResult<()> {
        let Ok(_reading) = timeout(node.config.node.timing.request_timeout(), self.reading.lock()).await else {
            return Err(describe(TreeFailure::Unavailable { reason: "an earlier read has no answer".into() }));
        };
        if !self.is_current(node) {
            let changes = node.redis.function_changes.load(Ordering::SeqCst);
            let catalog = self.decode(read(node).await?.0)?;
            *self.catalog.write().unwrap_or_else(PoisonError::into_inner) = Some((changes, catalog));
        }
        Ok(())
    }

    /// Reads the libraries, unless the cache is current.
    pub async fn load(self: &Arc<Self>, node: &NodeHandle) -> CommandResult<Arc<Catalog>> {
        self.watch.get_or_init(|| {
            let (stop, stopped) = oneshot::channel();
            let watching = select(stopped, Box::pin(watch(node.clone(), Arc::downgrade(self))));
            tasks::spawn(async { drop(watching.await) });
            stop
        });
        self.refresh(node).await.map(|()| self.latest())
    }
}

/// Atomically replaces the libraries with the result of `change`, which gets an error if they are unreadable.
pub async fn change_libraries(
    node: &NodeHandle,
    cache: &FunctionCache,
    change: impl Fn(CommandResult<Libraries>) -> CommandResult<Libraries>,
) -> CommandResult<()> {
    for _ in 0..WRITE_ATTEMPTS {
        let (old, expected) = read(node).await?;
        let new = Catalog::new(change(cache.decode(old.clone()).map(|catalog| catalog.libraries.clone()))?)?;
        let path = FUNCTIONS.into();
        let data = new.encoded.clone();
        *cache.written.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
        let written = match expected {
            // Applications load their libraries at each start.
            _ if data == old => Ok(TreeAnswer::Unchanged),
            Some(_) => perform(node, TreeRequest::Set { path, data, expected }).await,
            None => perform(node, TreeRequest::Create { path, data, sequential: false, held: false }).await,
        };
        if !matches!(written, Err(TreeFailure::BadVersion { .. } | TreeFailure::NodeExists { .. })) {
            node.invalidate_functions().await;
            return written.map(drop).map_err(describe);
        }
    }
    Err(CommandError::Coded("TRYAGAIN other clients keep changing the functions; nothing was changed".into()))
}

pub fn too_large() -> CommandError {
    CommandError::other(format!(
        "all function libraries together are limited to {FUNCTIONS_BYTES_MAX} bytes; nothing was changed"
    ))
}

async fn watch(node: NodeHandle, cache: Weak<FunctionCache>) {
    let mut seen = None;
    loop {
        match perform(&node, TreeRequest::Watch { path: FUNCTIONS.into(), subtree: false, seen, wait_ms: u32::MAX })
            .await
        {
            Ok(TreeAnswer::Watched(watched)) => {
                seen = Some(watched.seen);
                node.redis.function_changes.fetch_add(1, Ordering::SeqCst);
            }
            Ok(_) => {}
            Err(_) => sleep(WATCH_RETRY_DELAY).await,
        }
        // A current cache outlasts an outage of the coordination service. The next command reports any error.
        let Some(cache) = cache.upgrade() else { return };
        _ = cache.refresh(&node).await;
    }
}

/// The znode's data, and its version if it exists.
async fn read(node: &NodeHandle) -> CommandResult<(Bytes, Option<u64>)> {
    match perform(node, TreeRequest::Get { path: FUNCTIONS.into(), sync: true }).await {
        Ok(TreeAnswer::Node(znode)) => Ok((znode.data, Some(znode.stat.version))),
        Ok(_) | Err(TreeFailure::NoNode { .. }) => Ok((Bytes::new(), None)),
        Err(failure) => Err(describe(failure)),
    }
}

async fn perform(node: &NodeHandle, request: TreeRequest) -> Result<TreeAnswer, TreeFailure> {
    GatewayConnection::new(node.gateway.clone()).perform(request, node.config.node.timing.request_timeout()).await
}

fn encode(libraries: &[Arc<Library>]) -> CommandResult<Bytes> {
    if libraries.is_empty() {
        return Ok(Bytes::new());
    }
    let data = msgpack::encode(&Vec::from_iter(libraries.iter().map(Arc::as_ref)));
    if data.len() <= FUNCTIONS_BYTES_MAX { Ok(data.into()) } else { Err(too_large()) }
}

fn describe(failure: TreeFailure) -> CommandError {
    let code = match &failure {
        failure if failure.outcome_unknown() => "UNKNOWN",
        failure if failure.retryable() => "TRYAGAIN",
        _ => "ERR",
    };
    CommandError::Coded(format!("{code} {failure}").into())
}
