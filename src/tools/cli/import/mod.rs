//! `kv-cli import`: writes keys and values from a JSON file, an RDB file or a Redis server.

mod check;
mod follow;
mod report;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use kv_cli_runtime::{CliError, Exit, Interrupt, MAX_IN_FLIGHT, Progress, note, quoted};
use kv_client::Client;
use kv_import::dataset::{Keys, Overview, by_partition};
use kv_import::follow::guard::Consent;
use kv_import::mapping::Mapping;
use kv_import::redis::server::{Endpoint, TlsFiles, is_url};
use kv_import::redis::topology::Topology;
use kv_import::scheduler::Scheduler;
use kv_import::source::Source;
use kv_import::writer::WriteOptions;
use kv_import::{copy, json, rdb, redis, users, verify};

use crate::connection::ConnectOptions;
use crate::databases::note_if_mistaken;
use crate::options::path;
use crate::output::Output;

/// A node may not answer pings while it builds a large collection.
const DEAD_AFTER: Duration = Duration::from_secs(10);

const AFTER_HELP: &str = "\
FILE contains the output of `kv-cli export`, or JSON objects such as:

  {\"key\": \"ann\", \"value\": \"2 pears\"}
  {\"bucket\": \"carts\", \"key\": \"bob\", \"value\": {\"pears\": 2}, \"ttl\": \"10m\"}
  {\"key\": \"jobs\", \"type\": \"list\", \"value\": [\"a\", \"b\"]}

Objects can be one per line, span several lines or form an array. The file can be UTF-8, or UTF-16 with a byte order \
mark, and can be gzip-compressed. A value that is not a string is stored as JSON text without whitespace. Use \
{\"base64\": \"...\"} or {\"hex\": \"...\"} for binary data. \
The types are string, hash, set, zset, list, stream, ReJSON-RL and MBbloom--.

Imported values replace existing ones. Siblings and expiry times are preserved, and expired values are skipped. If a \
key appears twice, the last entry wins. Each entry is a separate write with its bucket's W. An import is idempotent, \
so an interrupted one can be run again.

Temporary failures are retried. A line that still fails is reported and the import continues; the exit code is the \
highest of any line. Input that ends inside an object, an array or a gzip stream is an error. The import stops early \
if no node is reachable, if the cluster fails 100 lines in a row, or on Ctrl-C or SIGTERM, and prints a command to \
resume. The first Ctrl-C waits for writes in progress; a second one exits immediately. The exit code is 2 if a target \
bucket evicts keys during the import.

FILE can also be one or more RDB files of Redis or Valkey, which are checked before anything is written. A URL \
redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE] copies a running server, the primary of a Sentinel, or a whole Redis \
Cluster. Use rediss:// for TLS. The password can also be in REDISCLI_AUTH. Without DATABASE, all databases are copied: \
each to the same number in KV. Keys that KV cannot store, such as module types, are listed on standard \
error, and the exit code is 2. It is also 2 if the server evicts keys meanwhile or is a replica that is not in sync. \
Function libraries, search indexes and very large collections need the admin permission.

The copy of a server is not a snapshot, so stop its writers first, or use --follow. That also copies later changes and \
deletions, and keeps Redis clients from writing to the buckets meanwhile. To cut over, stop the writers and then press \
Ctrl-C or send SIGTERM. Exit code 0 means that both sides are equal and the buckets are writable. If the source \
restarts or fails over and may have lost data, the follower pauses and keeps its copy.

Examples:
  kv-cli import default.jsonl
  kv-cli import carts.jsonl.gz
  kv-cli import dump.rdb
  jq -c 'to_entries[]' ages.json | kv-cli import -    {\"ann\": 31, \"bob\": 47}
  kv-cli import default.jsonl --skip-existing         do not overwrite existing keys
  kv-cli import default.jsonl --from-line 5001        resume after line 5000
  kv-cli import default.jsonl --concurrency 16        limit the load on a busy cluster
  kv-cli import redis://old:6379                      copy all databases of a Redis server
  kv-cli import redis://old:6379 --users              copy its ACL users too
  kv-cli import redis://old:6379/0 --bucket db3       copy one database into another
  kv-cli import shard-*.rdb --verify                  compare with all files of a Redis Cluster
  kv-cli import redis://old:6379 --follow             copy it while it is in use";

/// Import keys and values from a JSON file, an RDB file or a Redis server
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Import {
    /// JSON or RDB file, - for standard input, or a redis:// or rediss:// URL
    #[arg(value_parser = path())]
    file: PathBuf,
    /// Further RDB files, such as those of the other primaries of a Redis Cluster
    #[arg(value_name = "RDB", value_parser = path())]
    more_files: Vec<PathBuf>,
    /// Copy only this database of a server or an RDB file
    #[arg(long, value_name = "N")]
    database: Option<u32>,
    /// Copy one database into this bucket instead of its usual one
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    bucket: Option<String>,
    /// Keep copying a server's changes until SIGINT or SIGTERM
    #[arg(long, group = "mode", conflicts_with = "redis_shard")]
    follow: bool,
    /// Let --follow start on buckets that have keys, and delete those that the server lacks
    #[arg(long, requires = "follow")]
    overwrite: bool,
    /// Let --follow start although the server may have lost data, and delete or replace KV's copy of that data
    #[arg(long, requires = "follow")]
    accept_loss: bool,
    /// Write nothing; report what would not work (exit code 2) and how to prepare the cluster
    #[arg(long, group = "mode")]
    check: bool,
    /// Write nothing; compare both sides and name the keys that differ (exit code 1)
    #[arg(long, group = "mode", conflicts_with = "redis_shard")]
    verify: bool,
    /// Skip keys that already have a value
    #[arg(long, group = "mode")]
    skip_existing: bool,
    /// Also copy the server's ACL users, before its keys. Needs the admin permission
    #[arg(long, conflicts_with_all = ["check", "verify"])]
    users: bool,
    /// Start at this line
    #[arg(long, value_name = "N", default_value_t = 1, hide_default_value = true)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    from_line: u64,
    /// Maximum concurrent writes; reduced automatically when the cluster is slow
    #[arg(long, value_name = "LINES", default_value_t = MAX_IN_FLIGHT)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=4096))]
    concurrency: u16,
    /// Copy only this node of a Redis Cluster
    #[arg(long)]
    redis_shard: bool,
    /// The primary to copy, if a Sentinel monitors several
    #[arg(long, value_name = "NAME")]
    redis_master: Option<String>,
    /// CA certificates that a rediss:// server is verified with [default: those of the system]
    #[arg(long, value_name = "FILE", value_parser = path())]
    redis_ca: Option<PathBuf>,
    /// Do not verify the certificate of a rediss:// server. Another server could then receive the password
    #[arg(long)]
    redis_insecure: bool,
    /// Client certificate for a rediss:// server
    #[arg(long, value_name = "FILE", value_parser = path())]
    redis_cert: Option<PathBuf>,
    /// Private key of the client certificate [default: the --redis-cert file]
    #[arg(long, value_name = "FILE", value_parser = path(), requires = "redis_cert")]
    redis_key: Option<PathBuf>,
}

/// Whether a command-line argument is a Redis URL with a user or password.
pub fn has_credentials(argument: &str) -> bool {
    is_url(argument) && argument.contains('@')
}

pub async fn connect(connection: &ConnectOptions) -> Result<Client, CliError> {
    connection.connect_with(connection.builder(None)?.dead_after(DEAD_AFTER)).await
}

impl Import {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let file = self.file.to_string_lossy();
        if !self.more_files.is_empty()
            && (is_url(&file) || self.more_files.iter().any(|it| is_url(&it.to_string_lossy())))
        {
            return Err(CliError::Usage("a Redis URL must be the only source".into()));
        }
        let source = (!is_url(&file)).then(|| self.open_file()).transpose()?;
        if self.users && self.from_line == 1 {
            let lines = users::read(self.topology(&connection).await?)?;
            let count = users::store(&connect(&connection).await?, &lines, self.skip_existing).await?;
            note(format_args!("Users copied: {count}."));
        }
        let (overview, read) = match source {
            Some(source) if !source.is_rdb && (self.check || self.verify) => {
                return Err(CliError::Usage("--check and --verify need an RDB file or a Redis URL".into()));
            }
            Some(source) if !source.is_rdb && (self.database.is_some() || self.bucket.is_some()) => {
                return Err(CliError::Usage("--database and --bucket need an RDB file or a Redis URL".into()));
            }
            Some(source) if !source.is_rdb && self.more_files.is_empty() => {
                return self.import_json(source, connection, output).await;
            }
            _ if self.from_line > 1 => return Err(CliError::Usage("--from-line applies only to a JSON file".into())),
            Some(source) => rdb::open(self.rdb_files(source)?, self.mapping(None, &connection).await?)?,
            None if self.follow => {
                let topology = self.topology(&connection).await?;
                let client = connect(&connection).await?;
                let consent = Consent { overwrite: self.overwrite, accept_loss: self.accept_loss };
                return follow::follow(topology, self.scheduler(client, true).await, consent, output).await;
            }
            None => redis::open(self.topology(&connection).await?)?,
        };
        let client = connect(&connection).await?;
        let writes = !self.check && !self.verify;
        let keys = Keys::spawn(if writes { by_partition(read, client.ring().ring.partitions()) } else { read })?;
        if self.check {
            check::check(overview, keys, &client, &connection.as_arguments(None), output).await
        } else if self.verify {
            let comparison = verify::verify(&overview, keys, &client).await?;
            let libraries = verify::compare_libraries(&overview, &client).await?;
            Ok(report::print_comparison(comparison, &libraries, &overview.indexes.compare(&client).await?, output))
        } else {
            import_dataset(overview, keys, self.scheduler(client, true).await, output).await
        }
    }

    fn redis_tls(&self) -> TlsFiles<'_> {
        TlsFiles {
            ca: self.redis_ca.as_deref(),
            cert: self.redis_cert.as_deref(),
            key: self.redis_key.as_deref(),
            is_insecure: self.redis_insecure,
        }
    }

    async fn topology(&self, connection: &ConnectOptions) -> Result<Topology, CliError> {
        let endpoint = Endpoint::parse(&self.file.to_string_lossy(), &self.redis_tls())?;
        let mapping = self.mapping(endpoint.database, connection).await?;
        Ok(Topology::new(endpoint, self.redis_master.clone(), mapping, self.redis_shard))
    }

    async fn mapping(&self, url_database: Option<u32>, connection: &ConnectOptions) -> Result<Mapping, CliError> {
        if self.database.zip(url_database).is_some_and(|(one, other)| one != other) {
            return Err(CliError::Usage("--database and the URL name different databases".into()));
        }
        let client = connect(connection).await?;
        note_if_mistaken(&client, self.bucket.as_ref()).await;
        let zero = kv_admin::buckets::database_zero(&client).await?;
        Ok(Mapping { zero, database: self.database.or(url_database), bucket: self.bucket.clone() })
    }

    fn rdb_files(&self, first: Source) -> Result<Vec<(Source, PathBuf)>, CliError> {
        let mut files = vec![(first, self.file.clone())];
        for path in &self.more_files {
            files.push((Source::open(path)?, path.clone()));
        }
        match files.iter().find(|(source, _)| !source.is_rdb) {
            Some((_, path)) => Err(CliError::file(path, "only RDB files can be read together; nothing was written")),
            None => Ok(files),
        }
    }

    async fn scheduler(&self, client: Client, uses_commands: bool) -> Scheduler {
        let options = WriteOptions { skip_existing: self.skip_existing, uses_commands, ..WriteOptions::default() };
        Scheduler::new(client, options, self.concurrency).await
    }

    fn open_file(&self) -> Result<Source, CliError> {
        let flags = [
            ("--follow", self.follow),
            ("--users", self.users),
            ("--redis-shard", self.redis_shard),
            ("--redis-master", self.redis_master.is_some()),
        ];
        if let Some((flag, _)) = flags.iter().find(|(_, is_set)| *is_set) {
            return Err(CliError::Usage(format!("{flag} needs a redis:// or rediss:// URL")));
        }
        self.redis_tls().check_unset()?;
        Source::open(&self.file)
    }

    async fn import_json(
        &self,
        source: Source,
        connection: ConnectOptions,
        output: &mut Output,
    ) -> Result<Exit, CliError> {
        let client = connect(&connection).await?;
        let mut interrupt = Interrupt::listen()?;
        let mut progress = Progress::of_bytes(source.bytes);
        let mut scheduler = self.scheduler(client, false).await;
        let report = json::import(source, self.from_line, &mut scheduler, &mut progress, &mut interrupt).await?;
        report::print_lines(&report, &progress, output);
        report::print_failures(&report, &self.file(), |line| self.command(line, &connection));
        Ok(match report.left {
            Some(_) => report.tally.exit.or(report.interrupted).unwrap_or(Exit::Interrupted),
            None => report.tally.exit.max(scheduler.evictions.finish().await).unwrap_or(Exit::Done),
        })
    }

    fn file(&self) -> String {
        quoted(self.file.display().to_string())
    }

    /// Returns the command that resumes the import at `line`.
    fn command(&self, line: u64, connection: &ConnectOptions) -> String {
        let file = self.file();
        let cluster = connection.as_arguments(None);
        let skip = if self.skip_existing { " --skip-existing" } else { "" };
        format!("kv-cli import {file} --from-line {line}{skip}{cluster}")
    }
}

async fn import_dataset(
    mut overview: Overview,
    keys: Keys,
    mut scheduler: Scheduler,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let libraries = copy::prepare(&mut overview, &mut scheduler).await;
    let indexes = overview.indexes.store(&scheduler.client, scheduler.options.skip_existing).await;
    for (message, _) in &overview.indexes.errors {
        note(format_args!("error: {message}"));
    }
    let mut interrupt = Interrupt::listen()?;
    let mut progress = Progress::of_keys(overview.keys);
    let report = copy::copy(keys, overview.keys, &mut scheduler, &mut progress, &mut interrupt).await?;
    report::print_copy(&report, libraries, indexes, &progress, output);
    let evicted = if report.is_complete { scheduler.evictions.finish().await } else { None };
    let errors = overview.libraries.errors.iter().chain(&overview.indexes.errors);
    let exit = report.tally.exit.max(errors.map(|(_, exit)| *exit).max()).max(evicted);
    match report.source_error {
        Some(error) => Err(error),
        None => Ok(report.interrupted.filter(|_| !report.is_complete).or(exit).unwrap_or(Exit::Done)),
    }
}
