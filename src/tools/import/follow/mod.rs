//! Copies a Redis server, and then copies each key again whenever it changes.
//!
//! A key is always copied whole, with its current TTL. No command is replayed, so the order of changes does not matter,
//! and a key that expires here before its renewal arrives is written again. If a change may have been missed, a new
//! session copies everything, unless the [`guard`] finds that the source may have lost data (`history`).
//!
//! The work runs on a thread of its own, because the Redis connections block.

mod changes;
mod differences;
mod follower;
pub mod guard;
mod history;
mod queue;
mod session;
mod shard;
pub mod status;
mod target;

use std::sync::Arc;
use std::thread;

use kv_cli_runtime::CliError;
use kv_core::limits::Limits;
use tokio::sync::oneshot;

use self::follower::Follower;
use self::guard::Consent;
use self::status::Shared;
use self::target::Target;
use crate::redis::topology::Topology;
use crate::scheduler::Scheduler;

/// Starts the thread, which sends its result after the cut-over. `limits` are those of a transactional bucket.
pub fn start(
    topology: Topology,
    scheduler: Scheduler,
    limits: Option<Limits>,
    consent: Consent,
    shared: Arc<Shared>,
) -> oneshot::Receiver<Result<(), CliError>> {
    let mapping = topology.mapping.clone();
    let mut source = format!("{} {}", topology.endpoint.address(), topology.master.as_deref().unwrap_or_default());
    if let Some(database) =
        mapping.only().filter(|database| mapping.bucket_of(*database) != mapping.zero.bucket_of(*database))
    {
        source += &format!(" {database}");
    }
    let target = Target::new(scheduler, &source, mapping, limits);
    let (sender, ended) = oneshot::channel();
    thread::spawn(move || _ = sender.send(Follower { topology, target, consent, shared: &shared }.run()));
    ended
}
