//! The files of Redis: its dump and its append-only file (AOF). `docs/operations/dumps.md` describes the behavior.
//!
//! The store has the data, and these [`files`] are copies for Redis and for backup jobs. The [`saver`] decides when to
//! replace them, and the [`writer`] does so. The [`record`] tells them from files that someone else has put there,
//! which a start may [`load`]. The [`lineage`] tells when they have writes that the store has lost.

pub mod aof_guard;
pub mod files;
mod lineage;
pub mod load;
mod output;
pub mod record;
pub mod saver;
mod thread;
mod writer;

use kv_cli_runtime::now_ms;
use kv_redis::persistence::{SavePoint, Settings};

use super::directory::Directory;
use super::options::Options;

const IN_MEMORY: &str = "the server runs in memory, because its directory is read-only. Use `redis-cli --rdb`";

pub fn settings(options: &Options, directory: &Directory) -> Settings {
    let settings = Settings::new(directory.is_in_memory().then_some(IN_MEMORY));
    let own = &options.persistence;
    let mut state = settings.state();
    // Redis reports its start.
    state.last_save_s = now_ms() / 1000;
    state.is_aof_enabled = own.is_aof_enabled;
    state.save_points = own.save_points.clone().unwrap_or(SavePoint::DEFAULTS.into());
    drop(state);
    settings
}
