//! A node as a program: a home on disk, real arbiters, signals.
//!
//! A node may learn that it cannot go on as it is: its store was rolled back, the coordination service was recovered by force while it was
//! away, or its disk was full and has room again. Then it stops in order, its home is made ready, and it begins again in the same process.
//! One that left the cluster has done its work: the program ends without an error, so that whoever watches over it need not start it again.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix_rt::System;
use rand::{Rng, TryRngCore};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::server::{ServeError, Server};
use super::signals;
use crate::config::{Config, EngineKind};
use crate::core::id::{NodeId, StoreId};
use crate::node::bootstrap::{Ending, SharedHome};
use crate::node::env::Env;
use crate::storage::directory::has_room;
use crate::storage::home::Home;
use crate::storage::home::disk::DiskHome;
use crate::storage::home::memory::MemoryDirectory;
use crate::storage::{self, StorageError};

/// Why the program ended.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The server did not start.
    #[error(transparent)]
    Serve(#[from] ServeError),
    /// Signals cannot be heard.
    #[error("cannot listen to signals: {0}")]
    Signals(#[from] io::Error),
    /// A disk was mounted on the folder of a node that serves.
    #[error("another folder is at {} than the one that this node serves: a disk was mounted there; the node ends as by a crash", .0.display())]
    Covered(PathBuf),
    /// The node cannot go on, and cannot help itself.
    #[error(transparent)]
    Ended(#[from] Ending),
}

/// Runs a node until a signal stops it, or until it has left the cluster.
pub fn run(config: Config) -> Result<(), RunError> {
    // The usual 1024 descriptors are fewer than strangers may hold for a moment, and the store must not be left without any.
    let allowed = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: allowed.maximum, ..allowed }) {
        log::debug!("the limit on open files stays as it is: {error}");
    }
    run_until(config, |_| (), signals::told_to_stop)
}

/// Runs a node until `stop`, telling `started` when it serves. Blocks. Both may be called again, if the node begins again.
pub fn run_until<F: Future<Output = io::Result<()>>>(
    config: Config,
    mut started: impl FnMut(&Server),
    mut stop: impl FnMut() -> F,
) -> Result<(), RunError> {
    loop {
        let home = match open(&config) {
            Ok(home) => home,
            Err(error @ StorageError::DiskFull { .. }) => {
                log::error!("{error}");
                match System::new().block_on(room_again(&config, stop())).map_err(RunError::Signals)? {
                    true => continue,
                    false => return Ok(()),
                }
            }
            Err(error) => return Err(error.into()),
        };
        let home: SharedHome = Arc::new(Mutex::new(home));
        let result = System::new().block_on(serve(&config, &home, &mut started, stop()));
        // With the system all actors are gone, and with them all handles on the home and its engine but this one.
        let home = Arc::into_inner(home).map(|home| home.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner()));
        let Some(mut home) = home else {
            log::warn!("the data directory is still in use; it is left as by a crash");
            return result.map(|_| ());
        };
        match result {
            Ok(Some(ending)) => {
                ending.tell();
                match (ending.make_ready(&mut *home, draw())?, ending) {
                    // An engine that failed cannot be closed in order, and a path that leads to another disk closes that one.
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

/// Serves until `stop`; answers why, if the node ended by itself.
async fn serve(
    config: &Config,
    home: &SharedHome,
    started: &mut impl FnMut(&Server),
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
        () = covered(home) => Ok(Some(Ending::Covered)),
        server = Server::start(config.clone(), home.clone(), None, env.clone()) => match server {
            Ok(server) => {
                if let Some(address) = server.address() {
                    log::info!("serving on {address} with {arbiters} arbiter(s)");
                }
                if let Some(address) = server.http_address() {
                    log::info!("serving HTTP on {address}");
                }
                if let Some(address) = server.address() {
                    log::info!("ready: `kv-cli --servers {address} write foo bar`, or `kv-cli --servers {address} status`");
                }
                started(&server);
                let result = tokio::select! {
                    biased;
                    stopped = &mut stop => stopped.map(|()| None).map_err(RunError::Signals),
                    // Nothing is stopped in order: what that would write would reach the other store.
                    () = covered(home) => Err(RunError::Covered(config.node.data_dir.clone())),
                    ending = server.ended() => Ok(Some(ending)),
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
                    let again = room_again(config, stop.as_mut()).await.map_err(RunError::Signals);
                    again.map(|again| again.then_some(Ending::RoomAgain))
                }
                Err(error) => Err(RunError::Serve(error)),
            },
        },
    };
    env.stop_arbiters();
    result
}

/// Waits until the disk has room for a start. `false` if the node was told to stop before.
async fn room_again(config: &Config, stop: impl Future<Output = io::Result<()>>) -> io::Result<bool> {
    const LOOK: Duration = Duration::from_secs(1);
    log::warn!("there is no room for a start on the disk of {}: it is waited for", config.node.data_dir.display());
    let room = async {
        // What failed is not tried more often than that, whatever it was.
        while {
            tokio::time::sleep(LOOK).await;
            !has_room(&config.node.data_dir)
        } {}
    };
    tokio::select! {
        biased;
        stopped = stop => stopped.map(|()| false),
        () = room => Ok(true),
    }
}

/// Resolves when another directory is found where this one was. Whoever works with the home is not disturbed.
async fn covered(home: &SharedHome) {
    const LOOK: Duration = Duration::from_secs(1);
    while home.try_lock().map_or(true, |home| home.is_in_place()) {
        tokio::time::sleep(LOOK).await;
    }
}

fn open(config: &Config) -> Result<Box<dyn Home>, StorageError> {
    if config.node.storage.engine == EngineKind::Memory {
        return Ok(Box::new(MemoryDirectory::default().open(draw())));
    }
    Ok(Box::new(open_disk(config)?))
}

/// Opens the data directory of a node that keeps one.
pub(super) fn open_disk(config: &Config) -> Result<DiskHome, StorageError> {
    let settings = &config.node.storage;
    let cluster = (!config.node.joins()).then(|| config.cluster.name.clone());
    let node = (config.node.id != NodeId(0)).then_some(config.node.id);
    let fjall =
        storage::fjall::Settings { cache_bytes: settings.blocks_bytes(), reserve_bytes: settings.disk_free_bytes_min };
    DiskHome::open(&config.node.data_dir, cluster, node, fjall, draw())
}

/// A store id that nobody has.
fn draw() -> StoreId {
    StoreId(rand::rngs::OsRng.unwrap_err().random())
}
