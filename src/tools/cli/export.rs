//! `kv-cli export`: writes a bucket's keys and values as JSON Lines, or the Redis databases as an RDB file.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};
use kv_backup::staging::{Staging, create_private};
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, Exit, Interrupt, Name, Progress, note};
use kv_core::database::DatabaseZero;
use kv_core::key::DEFAULT_BUCKET;
use kv_import::export::Origin;
use kv_import::export::json::write_lines;
use kv_import::export::rdb::RdbExport;
use kv_import::export::source::Source;
use kv_rdb::Version;

use crate::connection::ConnectOptions;
use crate::options::{KeyOption, TimeOptions, name, path};

const RDB_VERSIONS: [&str; 8] = ["9", "10", "11", "12", "13", "14", "80", "910"];

const AFTER_HELP: &str = "\
Writes one JSON object per line, in the same order as `kv-cli keys`:

  {\"bucket\":\"carts\",\"key\":\"ann\",\"values\":[{\"value\":\"2 pears\",\"written_ms\":1764000000000}]}

UTF-8 keys and values are written as strings, and other bytes as {\"base64\": \"...\"}. Siblings are listed newest \
first. A value with a TTL has expires_ms. Causal contexts are not exported, so `kv-cli import` can load the file into \
any cluster. A Redis collection has a type (such as hash or ReJSON-RL), and its contents as the value.

An export is not a snapshot: each key is read at a different time. If too few primaries of a partition respond, the \
exit code is 3. FILE is replaced only when the export is complete; an error or a signal leaves it unchanged. Only \
you can read it.

--format rdb writes a file that Redis and Valkey load, with the functions and, without --bucket, all databases. It \
reads snapshots as a backup does, which needs the admin permission.

Examples:
  kv-cli export --format rdb -o dump.rdb
  kv-cli export -o default.jsonl
  kv-cli export --bucket carts | gzip > carts.jsonl.gz
  kv-cli export --servers old:8000 | kv-cli import - --servers new:8000
  kv-cli export --backup monday --prefix ann | kv-cli import -    rewrite old values
  kv-cli export --backup shop --at '10m ago' --prefix ann         read one from an archive";

/// Export a bucket's keys and values as JSON Lines, or as an RDB file for Redis
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Export {
    /// Bucket name; Redis database 0 is default, and database N is dbN [default: default]
    #[arg(long, value_parser = name())]
    bucket: Option<Name>,
    /// Include only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true, value_parser = name())]
    prefix: Name,
    /// Output format [default: rdb if FILE ends in .rdb, otherwise json]
    #[arg(long)]
    format: Option<Format>,
    /// 9 (Redis 5), 10 (7.0), 11 (7.2), 12 (7.4), 13 (8.6), 14 (8.8), 80 (Valkey 9) or 910 (Valkey 9.1.0 to 9.1.2)
    /// [default: the lowest that holds the data]
    #[arg(long, value_name = "N", hide_possible_values = true)]
    #[arg(value_parser = PossibleValuesParser::new(RDB_VERSIONS).try_map(|it| it.parse::<u16>()))]
    rdb_version: Option<u16>,
    /// Output file, or - for standard output [default: -]
    #[arg(long, short, value_name = "FILE", default_value = "-", hide_default_value = true, value_parser = path())]
    output: PathBuf,
    /// Replace FILE even if no key matches
    #[arg(long)]
    allow_empty: bool,
    /// Read from a backup or series, in a directory or s3://BUCKET/PREFIX, instead of the cluster
    #[arg(long, value_name = "PLACE", value_parser = path())]
    backup: Option<PathBuf>,
    #[command(flatten)]
    key: KeyOption,
    #[command(flatten)]
    time: TimeOptions,
}

#[derive(Clone, Copy, PartialEq, Debug, ValueEnum)]
enum Format {
    Json,
    Rdb,
}

impl Format {
    /// The format without `--format`. JSON must not take the place of a file that Redis is meant to load.
    fn of(path: &Path) -> Result<Format, CliError> {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        if name.ends_with(".rdb") {
            return Ok(Format::Rdb);
        }
        let mut head = [0; 9];
        let is_file = !is_standard(path) && path.is_file();
        let has_head = is_file && File::open(path).and_then(|mut file| file.read_exact(&mut head)).is_ok();
        if has_head && kv_rdb::has_magic(&head) || name.contains(".rdb") && !name.contains("json") {
            let reason = "this looks like an RDB file; add --format rdb or --format json. Nothing was written";
            return Err(CliError::file(path, reason));
        }
        Ok(Format::Json)
    }
}

impl Export {
    pub async fn run(self, connection: ConnectOptions) -> Result<Exit, CliError> {
        let format = self.format.map_or_else(|| Format::of(&self.output), Ok)?;
        if self.rdb_version.is_some() && format != Format::Rdb {
            return Err(CliError::Usage("--rdb-version needs --format rdb".into()));
        }
        let bucket = self.bucket.clone().unwrap_or(Name::new(DEFAULT_BUCKET));
        let only_bucket = if format == Format::Rdb { self.bucket.as_ref() } else { Some(&bucket) };
        let recovered;
        let stored;
        let backup = match &self.backup {
            Some(place) if self.time.is_set() => {
                recovered = self.time.recover(place, &self.key, only_bucket).await?;
                recovered.as_ref().map(|recovered| &recovered.backup)
            }
            Some(place) => {
                stored = StoredBackup::open(place, &self.key.codec()?).await?;
                Some(&stored)
            }
            None if self.time.is_set() => return Err(CliError::Usage("--at and --before-flush need --backup".into())),
            None if self.key.is_set() => {
                return Err(CliError::Usage("--key-file needs --backup; an export is not encrypted".into()));
            }
            None => None,
        };
        let mut interrupt = if is_standard(&self.output) { Interrupt::ctrl_c()? } else { Interrupt::listen()? };
        let mut target = Target::open(&self.output).map_err(|error| self.write_error(error))?;
        let origin = async {
            match backup {
                Some(backup) => Ok(Origin::Backup(backup)),
                None => connection.connect(None).await.map(Origin::Cluster),
            }
        };
        if format == Format::Rdb {
            return self.write_rdb(origin, target, interrupt).await;
        }
        let origin = origin.await?;
        // It only explains an empty result, so the export does not depend on it.
        let zero = origin.database_zero().await.ok();
        let mut source = Source::open(origin, bucket.clone().into(), self.prefix.clone().into()).await?;
        let mut progress = Progress::of_partitions();
        loop {
            let page = match interrupt.cancels(source.next_page()).await.inspect_err(|_| progress.end()) {
                Ok(Some(page)) => page,
                Ok(None) => break,
                Err(CliError::Interrupted(exit)) => {
                    note(format_args!("interrupted; {}", self.describe_incomplete(&progress)));
                    return Ok(exit);
                }
                Err(error) => {
                    note(format_args!("note: {}", self.describe_incomplete(&progress)));
                    return Err(error);
                }
            };
            let keys = page.items.len() as u64;
            match write_lines(&bucket, page.items, &mut target.writer) {
                Ok(bytes) => progress.advance(page.partitions_done.into(), page.partitions.into(), keys, bytes),
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(Exit::Done),
                Err(error) => return Err(self.write_error(error)),
            }
        }
        progress.end();
        self.check_has_keys(&progress, zero)?;
        target.finish().map_err(|error| self.write_error(error))?;
        note(format_args!("exported {progress}"));
        Ok(Exit::Done)
    }

    async fn write_rdb<'a>(
        &self,
        origin: impl Future<Output = Result<Origin<'a>, CliError>>,
        mut target: Target,
        mut interrupt: Interrupt,
    ) -> Result<Exit, CliError> {
        let mut progress = Progress::of_partitions();
        let mut zero = None;
        let encode = async {
            let origin = origin.await?;
            zero = Some(origin.database_zero().await?);
            let version = self.rdb_version.map(Version);
            let export = RdbExport { origin, bucket: self.bucket.as_ref(), prefix: self.prefix.as_ref(), version };
            export.encode(&mut progress).await
        };
        let body = interrupt.cancels(encode).await;
        progress.end();
        let mut body = body.inspect_err(|_| note("note: nothing was written"))?;
        self.check_has_keys(&progress, zero)?;
        body.write_file(&mut target.writer).and_then(|()| target.finish()).map_err(|error| self.write_error(error))?;
        let readers = match body.version {
            Version::REDIS_5 => "Redis 5 or newer, and Valkey",
            Version::REDIS_7 => "Redis 7.0 or newer, and Valkey",
            Version::REDIS_7_4 => "Redis 7.4 or newer; Valkey 9 needs --rdb-version 80",
            Version::REDIS_8_6 => "Redis 8.6 or newer; another server needs its own --rdb-version",
            Version::REDIS_8_8 => "Redis 8.8 or newer; another server needs its own --rdb-version",
            Version::VALKEY_9 => "Valkey 9 or newer; 9.1.0 to 9.1.2 need --rdb-version 910",
            Version::VALKEY_9_1_0 => "Valkey 9.1 or newer",
            _ => "Redis 7.2 or newer, and Valkey",
        };
        note(format_args!("exported {progress}, for {readers}"));
        if body.notes.needs_modules {
            note("note: the file has JSON documents or Bloom filters, so the server needs RedisJSON or RedisBloom");
        }
        Ok(if body.notes.lacks_siblings { Exit::Usage } else { Exit::Done })
    }

    /// Buckets need not be created, so only an empty result reveals a wrong name, prefix or cluster.
    fn check_has_keys(&self, progress: &Progress, zero: Option<DatabaseZero>) -> Result<(), CliError> {
        if progress.keys() > 0 || self.allow_empty {
            return Ok(());
        }
        let mut finding = "found no keys".to_owned();
        if !self.prefix.as_ref().is_empty() {
            finding += &format!(" with prefix {}", self.prefix.argument());
        }
        if let Some(bucket) = &self.bucket {
            finding += &format!(" in bucket {}", bucket.argument());
            if zero == Some(DatabaseZero::Default) && bucket.as_ref() == DatabaseZero::Db0.bucket().as_bytes() {
                return Err(CliError::Usage(format!("{finding}; Redis database 0 is the bucket `{DEFAULT_BUCKET}`")));
            }
        } else if zero == Some(DatabaseZero::Db0) {
            finding += " (Redis database 0 is the bucket db0)";
        }
        if !is_standard(&self.output) && fs::metadata(&self.output).is_ok_and(|it| it.is_file() && it.len() > 0) {
            let reason = format!("not replaced, because the export {finding}; add --allow-empty if that is expected");
            return Err(CliError::file(&self.output, reason));
        }
        note(format_args!("warning: the export {finding}"));
        Ok(())
    }

    fn describe_incomplete(&self, progress: &Progress) -> String {
        match is_standard(&self.output) {
            true => format!("the output is incomplete: {progress}"),
            false => format!("{} was not written", self.output.display()),
        }
    }

    fn write_error(&self, error: io::Error) -> CliError {
        if is_standard(&self.output) { CliError::Output(error) } else { CliError::file(&self.output, error) }
    }
}

fn is_standard(path: &Path) -> bool {
    path == Path::new("-")
}

struct Target {
    writer: BufWriter<File>,
    /// `None` for standard output, a pipe or a device.
    staging: Option<Staging>,
}

impl Target {
    fn open(path: &Path) -> io::Result<Target> {
        let (file, staging) = if is_standard(path) {
            (File::from(rustix::io::dup(io::stdout())?), None)
        } else if fs::metadata(path).is_ok_and(|it| !it.is_file()) {
            (File::options().write(true).open(path)?, None)
        } else {
            let staging = Staging::begin(path, ".kv-export-")?;
            (create_private(&staging.content())?, Some(staging))
        };
        Ok(Target { writer: BufWriter::new(file), staging })
    }

    fn finish(mut self) -> io::Result<()> {
        self.writer.flush()?;
        self.staging.map_or(Ok(()), Staging::commit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_file_is_replaced_atomically() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("out.jsonl");
        fs::write(&path, "before").unwrap();
        let mut target = Target::open(&path).unwrap();
        target.writer.write_all(b"half").unwrap();
        drop(target);
        assert_eq!(fs::read_to_string(&path).unwrap(), "before");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);

        let mut target = Target::open(&path).unwrap();
        target.writer.write_all(b"whole").unwrap();
        target.finish().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "whole");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }
}
