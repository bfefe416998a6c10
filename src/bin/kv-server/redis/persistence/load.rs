//! Loads a dump or an AOF into a new store. It only reads the files of Redis.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::pin::pin;

use indicatif::HumanBytes;
use kv_cli_runtime::{CliError, CliFuture, Interrupt, MAX_IN_FLIGHT, Progress, count};
use kv_client::Builder;
use kv_import::aof::{Aof, AofOptions, Target, Words};
use kv_import::dataset::Keys;
use kv_import::export::rdb::Version;
use kv_import::mapping::Mapping;
use kv_import::scheduler::Scheduler;
use kv_import::writer::WriteOptions;
use kv_import::{copy, rdb};
use kv_node::NodeHandle;
use kv_node::redis::script_cache::sha1_hex;
use kv_resp::Reply;
use kv_storage::disk::free_bytes;
use kv_transactions::Transactions;
use kv_transactions::state::ReplayMode;
use tokio::sync::{mpsc, oneshot};

use super::files::Files;
use super::on_thread;
use super::record::{Fingerprint, KnownFile, Record};
use super::saver::Saver;
use crate::redis::directory::Directory;
use crate::redis::options::Options;
use crate::redis::{Result, databases};

const INCOMPLETE: &str = "it was not loaded completely; the log has the reasons, but not the names of the keys";
const LIMITS_ADVICE: &str = "If a value is too large, set proto-max-bulk-len, which allows up to 64 MiB, or `kv-set \
                             limits.object_bytes_max BYTES`. Delete or rename an empty key in Redis, and then \
                             send it SAVE or, for an AOF, BGREWRITEAOF.";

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

        let (sender, mut requests) = mpsc::channel(1);
        let mode = Transactions::of(node).map_err(|failure| failure.to_string())?.replay_mode();
        let target = RemoteTarget { requests: sender, mode };
        let source = self.clone();
        let aof_options = options.persistence.aof.clone();
        let databases = options.memory.databases;
        let builder = client.clone();
        let mut loading = pin!(on_thread(async move || {
            let imported = source.import(&target, aof_options, databases, builder).await;
            imported.map_err(|error| error.to_string())
        }));
        let commands = loop {
            tokio::select! {
                biased;
                result = &mut loading => break result.map_err(|error| with_advice(error, directory, node))?,
                Some(Request { database, commands, done }) = requests.recv() => {
                    _ = done.send(run(database, &commands, node).await);
                }
            }
        };
        // Later releases append only to the files of a manifest.
        if is_single_aof && commands > 0 {
            record.rdb_version.get_or_insert(Version::REDIS_5.0);
        }

        let keys = saver.await_keys_digest().await;
        let client = client.clone();
        record.data = on_thread(async move || Fingerprint::read(keys, &client).await).await?;
        Ok(record)
    }

    /// Returns the number of commands.
    async fn import(
        &self,
        target: &RemoteTarget,
        aof_options: AofOptions,
        databases: u32,
        client: Builder,
    ) -> std::result::Result<u64, CliError> {
        let path = self.path();
        let (aof, mut overview, read) = match self {
            Source::Dump(_) => {
                let files = vec![(kv_import::source::Source::open(path)?, path.into())];
                let (overview, read) = rdb::open(files, Mapping::default())?;
                (None, overview, read)
            }
            Source::Aof(paths) => {
                let (aof, overview, read) = Aof::check(paths, aof_options, target)?;
                (Some(aof), overview, read)
            }
        };
        if let Some(last) = overview.databases.last().filter(|last| **last >= databases) {
            return Err(CliError::file(path, format!("it has keys in database {last}; raise the directive databases")));
        }
        overview.databases.insert(0);
        let used = Vec::from_iter(overview.databases.iter().copied());
        for database in &used {
            target.run(*database, vec![]).await?;
        }
        let keeps_expired = aof.as_ref().is_some_and(Aof::has_commands);
        target.set_replaying(keeps_expired);
        let options = WriteOptions { uses_commands: true, keeps_expired, ..WriteOptions::default() };
        let mut scheduler = Scheduler::new(client.connect().await?, options, MAX_IN_FLIGHT).await;
        copy::prepare(&mut overview, &mut scheduler).await;
        let progress = &mut Progress::of_keys(overview.keys);
        let keys = Keys::spawn(read)?;
        let report = copy::copy(keys, overview.keys, &mut scheduler, progress, &mut Interrupt::ctrl_c()?).await?;
        if let Some(error) = report.source_error {
            return Err(error);
        }
        if !report.is_complete || report.tally.failed > 0 || !overview.libraries.is_complete() {
            return Err(CliError::file(path, INCOMPLETE));
        }
        let mut loaded = count(report.tally.keys, "key");
        let mut commands = 0;
        if let Some(aof) = aof {
            commands = aof.replay(target, &used).await?;
            loaded = format!("{loaded} and {}", count(commands, "command"));
        }
        log::info!("loaded {loaded} from {}", path.display());
        Ok(commands)
    }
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
        _ if error.ends_with(INCOMPLETE) || error.contains("limits.") => format!("{error}. {LIMITS_ADVICE}"),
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
