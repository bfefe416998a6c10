//! Loads a dump or an AOF into a new store. It only reads the files of Redis.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use indicatif::HumanBytes;
use kv_cli_runtime::{CliError, CliFuture, count, now_ms};
use kv_client::Builder;
use kv_core::shard::Shard;
use kv_import::aof::{Aof, AofOptions, Target, Words};
use kv_import::dataset::Overview;
use kv_import::export::rdb::Version;
use kv_import::load::{Collected, Collector};
use kv_import::{libraries, rdb};
use kv_node::NodeHandle;
use kv_node::redis::script_cache::sha1_hex;
use kv_resp::Reply;
use kv_storage::disk::free_bytes;
use kv_transactions::load::{self, Load};
use kv_transactions::state::ReplayMode;
use kv_transactions::{Group, Transactions};
use tokio::sync::{mpsc, oneshot};

use super::files::Files;
use super::record::{Fingerprint, KnownFile, Record};
use super::saver::Saver;
use super::thread::on_thread;
use crate::databases;
use crate::directory::Directory;
use crate::error::{Result, in_file};
use crate::options::Options;

const INCOMPLETE: &str = "it was not loaded completely";
const KEY_ADVICE: &str = "delete or rename the key in Redis, and then send it SAVE or, for an AOF, BGREWRITEAOF";
/// The keys are sorted in runs of this size. Larger ones would only miss the processor's caches more often.
const SORT_BYTES_MAX: u64 = 32 << 20;
const SORT_BYTES_MIN: u64 = 1 << 20;

#[derive(Clone)]
pub enum Source {
    Dump(PathBuf),
    /// Its files, in order. Never empty.
    Aof(Vec<PathBuf>),
}

struct Request {
    database: u32,
    commands: Vec<Words>,
    done: oneshot::Sender<Result<Vec<Reply>>>,
}

/// Passes commands from the loading thread to the node's event loop.
#[derive(Clone)]
struct RemoteTarget {
    requests: mpsc::Sender<Request>,
    mode: ReplayMode,
}

impl Target for RemoteTarget {
    fn supports(&self, command: &Words) -> bool {
        kv_redis::can_replay(command)
    }

    fn digest_of(&self, script: &[u8]) -> String {
        sha1_hex(script)
    }

    fn set_replaying(&self, is_replaying: bool) {
        self.mode.set(is_replaying);
    }

    fn run(&self, database: u32, commands: Vec<Words>) -> CliFuture<'_, Vec<Reply>> {
        Box::pin(async move {
            let (done, result) = oneshot::channel();
            _ = self.requests.send(Request { database, commands, done }).await;
            result.await.unwrap_or_else(|_| Err("the node has stopped".into())).map_err(CliError::Usage)
        })
    }
}

/// What the reading of the files has found.
struct Contents {
    keys: Collected,
    overview: Overview,
    aof: Option<Aof>,
}

/// Ends the blocking work of a load whose future is dropped.
#[derive(Default)]
struct Cancellation(Arc<AtomicBool>);

impl Drop for Cancellation {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Cancellation {
    fn check(&self) -> impl Fn() -> bool + use<> {
        let is_cancelled = self.0.clone();
        move || is_cancelled.load(Ordering::Relaxed)
    }
}

impl Source {
    pub fn path(&self) -> &Path {
        match self {
            Source::Dump(path) => path,
            Source::Aof(paths) => &paths[0],
        }
    }

    /// Returns the record of the loaded files.
    pub async fn load(
        &self,
        options: &Options,
        directory: &Directory,
        node: &NodeHandle,
        client: &Builder,
        saver: &Saver<'_>,
    ) -> Result<Record> {
        log::info!("loading {}", self.path().display());
        let mut record = Record::new(directory);
        let files = Files::of(options);
        let is_single_aof = self.path() == files.single_aof;
        // An AOF without a preamble does not name its server, but a dump beside it does.
        record.rdb_version = newest_version(self.path()).or_else(|| newest_version(&files.dump));
        record.files = on_thread(async move || KnownFile::read_all(&files.existing()?)).await?;
        // An AOF's commands are not repeated after a failure, so they must not meet an election.
        saver.await_keys_digest().await;

        let commands = self.fill(options, node, client).await.map_err(|error| with_advice(error, directory, node))?;
        // Later releases append only to the files of a manifest.
        if is_single_aof && commands > 0 {
            record.rdb_version.get_or_insert(Version::REDIS_5.0);
        }
        record.loaded_cache_limit = cache_limit(self.path()).filter(|_| commands == 0);

        let keys = saver.await_keys_digest().await;
        let client = client.clone();
        record.data = on_thread(async move || Fingerprint::read(keys, &client).await).await?;
        Ok(record)
    }

    /// Returns the number of commands.
    async fn fill(&self, options: &Options, node: &NodeHandle, client: &Builder) -> Result<u64> {
        let path = self.path();
        let (sender, mut requests) = mpsc::channel(1);
        let mode = Transactions::of(node).map_err(|failure| failure.to_string())?.replay_mode();
        let target = RemoteTarget { requests: sender, mode };
        let Contents { keys, mut overview, aof } = self.read(options, node, target.clone()).await?;
        if let Some(last) = overview.databases.last().filter(|last| **last >= options.memory.databases) {
            return Err(in_file(path)(format!("it has keys in database {last}; raise the directive databases")));
        }
        if let Some((reason, _)) = overview.libraries.errors.first() {
            return Err(in_file(path)(format!("{INCOMPLETE}: {reason}")));
        }
        overview.databases.insert(0);
        let used = Vec::from_iter(overview.databases.iter().copied());
        for database in &used {
            databases::ensure(*database, node).await?;
        }
        target.set_replaying(aof.as_ref().is_some_and(Aof::has_commands));
        let mut loaded = count(keys.databases.values().map(|loaded| loaded.totals.keys).sum::<u64>(), "key");
        install(keys, node).await.map_err(|error| in_file(path)(format!("{INCOMPLETE}: {error}")))?;

        let client = client.clone();
        let functions = overview.libraries.loaded;
        let mut finishing = pin!(on_thread(async move || {
            let finish = async {
                if !functions.is_empty() {
                    libraries::store(&client.connect().await?, &functions, &functions).await?;
                }
                let Some(aof) = aof else { return Ok(None) };
                aof.replay(&target, &used).await.map(Some)
            };
            finish.await.map_err(|error: CliError| error.to_string())
        }));
        let commands = loop {
            tokio::select! {
                biased;
                result = &mut finishing => break result?,
                Some(Request { database, commands, done }) = requests.recv() => {
                    _ = done.send(run(database, &commands, node).await);
                }
            }
        };
        for database in overview.databases {
            load::finish(&group_of(database, node)?).await?;
        }
        if let Some(commands) = commands {
            loaded = format!("{loaded} and {}", count(commands, "command"));
        }
        log::info!("loaded {loaded} from {}", path.display());
        Ok(commands.unwrap_or(0))
    }

    async fn read(&self, options: &Options, node: &NodeHandle, target: RemoteTarget) -> Result<Contents> {
        let config = &node.config.node;
        let collector = Collector::new(kv_import::load::Target {
            partitions: node.ring.load().ring.partitions(),
            limits: node.config.limits(true),
            page_bytes_max: config.limits.message_bytes_max as usize / 4,
            // The cache is still empty.
            memory_bytes: config.storage.records_bytes().clamp(SORT_BYTES_MIN, SORT_BYTES_MAX) as usize,
            now_ms: now_ms(),
        })?;
        let source = self.clone();
        let aof_options = options.persistence.aof.clone();
        let cancellation = Cancellation::default();
        let is_cancelled = cancellation.check();
        on_thread(async move || source.read_into(collector, aof_options, &target, &is_cancelled)).await
    }

    fn read_into(
        &self,
        mut collector: Collector,
        aof_options: AofOptions,
        target: &RemoteTarget,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Contents> {
        let mut added = Ok(());
        let emit = &mut |key, found| {
            added = if is_cancelled() { Err("the server is stopping".into()) } else { collector.add(key, found) };
            added.is_ok()
        };
        let read = match self {
            Source::Dump(path) => rdb::read_once(path, emit).map(|overview| (overview, None)),
            Source::Aof(paths) => Aof::check(paths, aof_options, target)
                .and_then(|(aof, overview, read_keys)| read_keys(emit).map(|()| (overview, Some(aof)))),
        };
        let (overview, aof) = read.map_err(|error| error.to_string())?;
        let keys = added.and_then(|()| collector.finish());
        Ok(Contents {
            keys: keys.map_err(|error| in_file(self.path())(format!("{INCOMPLETE}: {error}")))?,
            overview,
            aof,
        })
    }
}

fn group_of(database: u32, node: &NodeHandle) -> Result<Arc<Group>> {
    let bucket = databases::bucket_of(node, database);
    let group = Transactions::of(node).and_then(|all| all.group(bucket.as_bytes(), Shard::ONLY));
    group.map_err(|failure| failure.to_string())
}

async fn install(mut keys: Collected, node: &NodeHandle) -> Result<()> {
    let mut loads = vec![];
    for (database, loaded) in &keys.databases {
        loads.push((*database, Load::begin(group_of(*database, node)?).await?, *loaded));
    }
    let cancellation = Cancellation::default();
    let is_cancelled = cancellation.check();
    let store = async move || {
        loads.iter().try_for_each(|(database, load, _)| keys.store(*database, load, &is_cancelled))?;
        Ok(loads)
    };
    for (_, load, loaded) in on_thread(store).await? {
        load.install(loaded).await?;
    }
    Ok(())
}

fn with_advice(error: String, directory: &Directory, node: &NodeHandle) -> String {
    let reserved = node.config.node.storage.disk_free_bytes_min;
    match free_bytes(&directory.path) {
        Ok(free) if free < reserved => format!(
            "{error}. The disk has only {} of free space, and KV writes nothing below {}. Free some, or lower that with \
             `kv-set storage.disk_free_bytes_min BYTES`.",
            HumanBytes(free),
            HumanBytes(reserved)
        ),
        _ if error.contains("key is empty") => format!("{error}. To load the other keys, {KEY_ADVICE}."),
        _ if error.contains("limit") => {
            format!("{error}. Raise that limit with the directive `kv-set`, or {KEY_ADVICE}.")
        }
        _ => error,
    }
}

async fn run(database: u32, commands: &[Words], node: &NodeHandle) -> Result<Vec<Reply>> {
    databases::ensure(database, node).await?;
    if commands.is_empty() {
        return Ok(vec![]);
    }
    kv_redis::replay(node, database, commands).await.map_err(|failure| format!("database {database}: {failure}"))
}

/// The newest version that the server which has written this file can load.
fn newest_version(path: &Path) -> Option<u16> {
    Some(Version::of_writer(BufReader::new(File::open(path).ok()?))?.0)
}

fn cache_limit(path: &Path) -> Option<u64> {
    kv_import::export::dump::cache_limit_of(BufReader::new(File::open(path).ok()?))
}
