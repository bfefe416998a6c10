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
mod writer;

use std::path::PathBuf;
use std::thread;

use kv_cli_runtime::{Exit, block_on, now_ms};
use kv_import::aof::AofOptions;
use kv_redis::memory::parse_size;
use kv_redis::persistence::{SavePoint, Settings};
use tokio::sync::oneshot;

use super::Result;
use super::directory::Directory;
use super::options::file_name;
use super::syntax::Directive;

const IN_MEMORY: &str = "the server runs in memory, because its directory is read-only. Use `redis-cli --rdb`";

pub struct Options {
    pub is_aof_enabled: bool,
    pub aof_file: PathBuf,
    pub aof_directory: PathBuf,
    pub aof: AofOptions,
    /// `None` until a directive replaces the defaults.
    save_points: Option<Vec<SavePoint>>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            is_aof_enabled: false,
            aof_file: "appendonly.aof".into(),
            aof_directory: "appendonlydir".into(),
            aof: AofOptions { allows_cut_tail: true, ..AofOptions::default() },
            save_points: None,
        }
    }
}

impl Options {
    /// Returns whether the directive is one of this module's.
    pub fn apply(&mut self, directive: &Directive) -> Result<bool> {
        match &*directive.name {
            "appendfilename" => self.aof_file = file_name(directive.value()?)?,
            "appenddirname" => self.aof_directory = file_name(directive.value()?)?,
            "appendonly" => self.is_aof_enabled = directive.flag()?,
            "aof-load-truncated" => self.aof.allows_cut_tail = directive.flag()?,
            "aof-load-corrupt-tail-max-size" => {
                self.aof.corrupt_tail_bytes_max = parse_size(directive.value()?).ok_or("expected a number of bytes")?;
            }
            "save" => self.add_save_points(directive)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// As in Redis, the directives add up, and an empty one removes the earlier ones.
    fn add_save_points(&mut self, directive: &Directive) -> Result<()> {
        // A shell that quotes twice passes the quotes themselves.
        let text = directive.values.join(" ").replace(['"', '\''], "");
        let added = SavePoint::parse(&text).ok_or("expected pairs of seconds and changes, or \"\"")?;
        let points = self.save_points.get_or_insert_default();
        if added.is_empty() {
            points.clear();
        }
        points.extend(added);
        Ok(())
    }

    /// An AOF has the commands under the names that clients have used.
    pub fn note_renamed_commands(&mut self, directives: &[Directive]) {
        for directive in directives.iter().filter(|directive| directive.name == "rename-command") {
            if let [old, new] = &directive.values[..] {
                let names = &mut self.aof.original_names;
                let old = old.to_ascii_lowercase();
                let original = names.remove(old.as_bytes()).unwrap_or_else(|| old.into());
                names.insert(new.to_ascii_lowercase().into(), original);
            }
        }
    }

    /// Whether Redis would write no file by itself.
    pub fn is_disabled(&self) -> bool {
        self.save_points.as_ref().is_some_and(Vec::is_empty) && !self.is_aof_enabled
    }
}

pub fn settings(options: &super::Options, directory: &Directory) -> Settings {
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

/// Runs work that blocks on a thread with its own runtime. Dropping the future ends the work at its next `await`.
async fn on_thread<T: Send + 'static>(work: impl AsyncFnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let (mut sender, result) = oneshot::channel();
    let run = move || {
        let finished = block_on(Box::pin(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                result = work() => drop(sender.send(result)),
            }
            Ok(Exit::Done)
        }));
        if let Err(error) = finished {
            log::error!("{error}");
        }
    };
    thread::Builder::new().name("dump".into()).spawn(run).map_err(|error| format!("cannot start a thread: {error}"))?;
    result.await.map_err(|_| "an internal error; see the log".to_owned())?
}
