//! Runs a node as a process, with its data directory, threads and signals.
//!
//! Some conditions need a restart: the store is damaged or was rolled back, the coordination service was
//! force-recovered or has continued from old volume snapshots, or a full disk has space again. The node then stops
//! cleanly, prepares its directory and starts again in the same process.
//!
//! A node that has left the cluster exits successfully, so that its supervisor does not restart it.

use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use actix_rt::System;
use kv_config::{Config, EngineKind, MemoryBudget, Settings};
use kv_core::id::{NodeId, StoreId};
use kv_node::cluster::bootstrap::{Ending, SharedHome};
use kv_node::runtime::env::Env;
use kv_node::runtime::tasks::with_own_waker;
use kv_storage::directory::has_room;
use kv_storage::home::Home;
use kv_storage::home::disk::DiskHome;
use kv_storage::home::memory::MemoryDirectory;
use kv_storage::{self as storage, StorageError};
use kv_termination::signals;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::server::{ServeError, Server, StartHooks};

/// Why the process ended with an error.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[error("cannot install signal handlers: {0}")]
    Signals(#[from] io::Error),
    /// A file system was mounted over the data directory of a running node.
    #[error("a disk was mounted over the data directory {}; exiting without a clean shutdown", .0.display())]
    Covered(PathBuf),
    /// The node needs an operator's intervention.
    #[error(transparent)]
    Ended(#[from] Ending),
}

/// Runs a node until a signal stops it, or until it has left the cluster.
pub fn run_with(settings: Settings) -> Result<(), RunError> {
    run_with_hooks(settings, StartHooks::default())
}

/// Like [`run_with`], with additional steps in each start.
pub fn run_with_hooks(settings: Settings, hooks: StartHooks) -> Result<(), RunError> {
    // The usual 1024 descriptors allow only a few hundred clients.
    let allowed = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: allowed.maximum, ..allowed }) {
        log::debug!("cannot raise the limit on open files: {error}");
    }
    run_with_restarts(settings, hooks, &mut |_| (), &mut || Box::pin(signals::told_to_stop()))
}

/// Blocks while the node runs. Calls `started` when it is ready, and stops when the future from `stop` resolves. Both
/// are called again after each in-process restart.
pub fn run_until_with<F: Future<Output = io::Result<()>>>(
    settings: Settings,
    mut started: impl FnMut(&Server),
    mut stop: impl FnMut() -> F,
) -> Result<(), RunError> {
    run_with_restarts(settings, StartHooks::default(), &mut started, &mut || Box::pin(stop()))
}

type Stop<'a> = Pin<Box<dyn Future<Output = io::Result<()>> + 'a>>;

/// Not generic, because every caller's crate would otherwise compile the whole start-up of a node again.
pub fn run_with_restarts<'a>(
    mut settings: Settings,
    hooks: StartHooks,
    started: &mut dyn FnMut(&Server),
    stop: &mut dyn FnMut() -> Stop<'a>,
) -> Result<(), RunError> {
    let memory = settings.node.storage.budget();
    // The size stays the same even if the machine's memory changes.
    settings.node.storage.cache_bytes = Some(memory.cache_bytes);
    let config = &settings;
    loop {
        let home = match open(config, memory) {
            Ok(home) => home,
            Err(error @ StorageError::DiskFull { .. }) => {
                log::error!("{error}");
                match System::new().block_on(wait_for_disk_space(config, stop())).map_err(RunError::Signals)? {
                    true => continue,
                    false => return Ok(()),
                }
            }
            Err(error) => return Err(error.into()),
        };
        let home: SharedHome = Arc::new(Mutex::new(home));
        // The runtime polls its main future whenever any task has run, which is several times for each request.
        let result = System::new().block_on(with_own_waker(serve(config, hooks, &home, started, stop())));
        // The actors ended with the system, so this should be the last reference.
        let home = Arc::into_inner(home).map(|home| home.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner()));
        let Some(mut home) = home else {
            log::warn!("the data directory is still in use; the next start will recover it as after a crash");
            return result.map(|_| ());
        };
        if home.is_quarantine_requested() {
            log::error!(
                "the store is damaged; this node restarts with an empty one and copies the data from the others"
            );
            quarantine(&mut *home)?;
            home.close()?;
            continue;
        }
        match result {
            Ok(Some(ending)) => {
                ending.tell();
                match (ending.make_ready(&mut *home, random_store_id())?, ending) {
                    // A failed engine cannot close cleanly, and after a mount the path leads to a different disk.
                    (true, Ending::RoomAgain | Ending::Covered) => drop(home),
                    (true, _) => home.close()?,
                    (false, Ending::Left { .. }) => return Ok(home.close()?),
                    (false, ending) => return Err(ending.with_holdings(&mut *home).into()),
                }
            }
            Ok(None) => return Ok(home.close()?),
            Err(error @ RunError::Covered(_)) => return Err(error),
            Err(error) => return home.close().map_err(RunError::Storage).and(Err(error)),
        }
    }
}

fn quarantine(home: &mut dyn Home) -> Result<(), StorageError> {
    // Threads that use the engine may end slightly after the actors.
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        match home.set_aside(random_store_id()) {
            Err(StorageError::StillOpen { .. }) if Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(20));
            }
            result => return result,
        }
    }
}

/// Serves until `stop`. Returns the reason if the node ended by itself.
async fn serve(
    config: &Config,
    hooks: StartHooks<'_>,
    home: &SharedHome,
    started: &mut dyn FnMut(&Server),
    stop: impl Future<Output = io::Result<()>>,
) -> Result<Option<Ending>, RunError> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let arbiters = match config.node.arbiters {
        0 => cores,
        arbiters => arbiters as usize,
    };
    let env = Env::real(arbiters);
    let mut stop = std::pin::pin!(stop);
    let result = tokio::select! {
        biased;
        stopped = &mut stop => stopped.map(|()| None).map_err(RunError::Signals),
        () = mounted_over(home) => Ok(Some(Ending::Covered)),
        server = Box::pin(Server::start_with(config.clone(), home.clone(), None, env.clone(), hooks)) => match server {
            Ok(server) => {
                if let Some(address) = server.address() {
                    log::info!("serving on {address} with {arbiters} event-loop thread(s)");
                }
                if let Some(address) = server.http_address() {
                    log::info!("serving HTTP on {address}");
                    let scheme = if config.node.tls.is_some() { "https" } else { "http" };
                    log::info!("web console: {scheme}://{address}/ui");
                }
                if let Some(address) = server.address().filter(|_| hooks.open_redis.is_none()) {
                    log::info!("ready: `kv-cli --servers {address} write foo bar`, or `kv-cli --servers {address} status`");
                }
                started(&server);
                let rebuild = async { server.node.prepare_rebuild(home, server.node.damaged().await).await };
                let result = tokio::select! {
                    biased;
                    stopped = &mut stop => stopped.map(|()| None).map_err(RunError::Signals),
                    // Skip the clean shutdown, which would write to the newly mounted disk.
                    () = mounted_over(home) => Err(RunError::Covered(config.node.data_dir.clone())),
                    ending = server.ended() => Ok(Some(ending)),
                    () = rebuild => Ok(None),
                };
                if !matches!(result, Err(RunError::Covered(_))) {
                    server.stop().await;
                }
                result
            }
            Err(error) => match error.ending() {
                Ok(ending) => Ok(Some(ending)),
                Err(error) if error.is_of_the_store() && !has_room(&config.node.data_dir) => {
                    log::error!("{error}");
                    let again = wait_for_disk_space(config, stop.as_mut()).await.map_err(RunError::Signals);
                    again.map(|again| again.then_some(Ending::RoomAgain))
                }
                Err(error) => Err(RunError::Serve(error)),
            },
        },
    };
    env.stop_arbiters();
    result
}

/// Waits until the disk has enough space to start. Returns false if `stop` resolves first.
async fn wait_for_disk_space(config: &Config, stop: impl Future<Output = io::Result<()>>) -> io::Result<bool> {
    const POLL_INTERVAL: Duration = Duration::from_secs(1);
    log::warn!("not enough disk space to start in {}; waiting for free space", config.node.data_dir.display());
    let room = async {
        // Sleeping first limits the restart rate, whatever caused the failure.
        while {
            tokio::time::sleep(POLL_INTERVAL).await;
            !has_room(&config.node.data_dir)
        } {}
    };
    tokio::select! {
        biased;
        stopped = stop => stopped.map(|()| false),
        () = room => Ok(true),
    }
}

/// Resolves when a different directory appears at the data directory's path. Never blocks on the lock.
async fn mounted_over(home: &SharedHome) {
    const POLL_INTERVAL: Duration = Duration::from_secs(1);
    while home.try_lock().map_or(true, |home| home.is_in_place()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn open(config: &Config, memory: MemoryBudget) -> Result<Box<dyn Home>, StorageError> {
    if config.node.storage.engine == EngineKind::Memory {
        return Ok(Box::new(MemoryDirectory::default().open(random_store_id())));
    }
    Ok(Box::new(open_disk_with(config, memory.memtable_bytes)?))
}

/// For the commands that work on a stopped node.
pub(super) fn open_disk(config: &Config) -> Result<DiskHome, StorageError> {
    open_disk_with(config, storage::fjall::Settings::default().memtable_bytes)
}

fn open_disk_with(config: &Config, memtable_bytes: u64) -> Result<DiskHome, StorageError> {
    let settings = &config.node.storage;
    let cluster = (!config.node.joins()).then(|| config.cluster.name.clone());
    let node = (config.node.id != NodeId::NONE).then_some(config.node.id);
    let fjall = storage::fjall::Settings {
        cache_bytes: settings.blocks_bytes(),
        memtable_bytes,
        reserve_bytes: settings.disk_free_bytes_min,
    };
    DiskHome::open(&config.node.data_dir, cluster, node, fjall, random_store_id())
}

fn random_store_id() -> StoreId {
    StoreId(rand::random())
}
