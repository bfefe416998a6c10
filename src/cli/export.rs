//! `kv-cli export`: writes a bucket's keys and values as JSON Lines, or the Redis databases as an RDB file.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};
use kv_client::{Page, TypedEntry};
use kv_core::key::DEFAULT_BUCKET;
use kv_rdb::Version;

use crate::backup::codec::KeyOption;
use crate::backup::stored::StoredBackup;
use crate::connection::ConnectOptions;
use crate::exit::{CliError, Exit};
use crate::export_format::ExportedKey;
use crate::export_rdb::RdbExport;
use crate::export_source::Source;
use crate::interrupt::Interrupt;
use crate::keys::Range;
use crate::name::Name;
use crate::options::path;
use crate::output::note;
use crate::progress::Progress;
use crate::staging::{Staging, create_private};

const RDB_VERSIONS: [&str; 6] = ["9", "10", "11", "12", "14", "80"];

const AFTER_HELP: &str = "\
Writes one JSON object per line, in the same order as `kv-cli keys`:

  {\"bucket\":\"carts\",\"key\":\"ann\",\"values\":[{\"value\":\"2 pears\",\"written_ms\":1764000000000}]}

UTF-8 keys and values are written as strings, and other bytes as {\"base64\": \"...\"}. Siblings are listed newest \
first. A value with a TTL has expires_ms. Causal contexts are not exported, so `kv-cli import` can load the file into \
any cluster. A Redis collection has a type (hash, set, zset, list or stream), and its elements as the value.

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
  kv-cli export --backup monday --prefix ann | kv-cli import -    rewrite old values";

/// Export a bucket's keys and values as JSON Lines, or as an RDB file for Redis
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Export {
    /// Bucket name [default: default]
    #[arg(long)]
    bucket: Option<Name>,
    /// Include only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    prefix: Name,
    /// Output format [default: rdb if FILE ends in .rdb, otherwise json]
    #[arg(long)]
    format: Option<Format>,
    /// 9 (Redis 5), 10 (7.0), 11 (7.2), 12 (7.4), 14 (8.8) or 80 (Valkey 9) [default: the lowest that holds the data]
    #[arg(long, value_name = "N", hide_possible_values = true)]
    #[arg(value_parser = PossibleValuesParser::new(RDB_VERSIONS).try_map(|it| it.parse::<u16>()))]
    rdb_version: Option<u16>,
    /// Output file, or - for standard output [default: -]
    #[arg(long, short, value_name = "FILE", default_value = "-", hide_default_value = true, value_parser = path())]
    output: PathBuf,
    /// Read from a backup or series, in a directory or s3://BUCKET/PREFIX, instead of the cluster
    #[arg(long, value_name = "PLACE", value_parser = path())]
    backup: Option<PathBuf>,
    #[command(flatten)]
    key: KeyOption,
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
        let backup = match &self.backup {
            Some(place) => Some(StoredBackup::open(place, &self.key.codec()?).await?),
            None if self.key.is_set() => {
                return Err(CliError::Usage("--key-file needs --backup; an export is not encrypted".into()));
            }
            None => None,
        };
        let mut interrupt = if is_standard(&self.output) { Interrupt::ctrl_c()? } else { Interrupt::listen()? };
        let mut target = Target::open(&self.output).map_err(|error| self.write_error(error))?;
        if format == Format::Rdb {
            return self.write_rdb(&connection, backup.as_ref(), target, interrupt).await;
        }
        let range = Range { bucket: self.bucket.clone().unwrap_or(DEFAULT_BUCKET.into()), prefix: self.prefix.clone() };
        let mut source = match &backup {
            Some(backup) => Source::backup(backup, &range).await?,
            None => Source::cluster(connection.connect(None).await?, &range),
        };
        let mut progress = Progress::of_partitions();
        loop {
            let page = tokio::select! {
                biased;
                exit = interrupt.recv() => {
                    progress.end();
                    note(format_args!("interrupted; {}", self.describe_incomplete(&progress)));
                    return Ok(exit);
                }
                page = source.next_page() => page,
            };
            let page = match page {
                Ok(Some(page)) => page,
                Ok(None) => break,
                Err(error) => {
                    progress.end();
                    note(format_args!("note: {}", self.describe_incomplete(&progress)));
                    return Err(error);
                }
            };
            let (done, all) = (page.partitions_done, page.partitions);
            match Export::write(&range.bucket, page, &mut target) {
                Ok((keys, bytes)) => progress.advance(done.into(), all.into(), keys, bytes),
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(Exit::Done),
                Err(error) => return Err(self.write_error(error)),
            }
        }
        progress.end();
        target.finish().map_err(|error| self.write_error(error))?;
        note(format_args!("exported {progress}"));
        Ok(Exit::Done)
    }

    async fn write_rdb(
        &self,
        connection: &ConnectOptions,
        backup: Option<&StoredBackup>,
        mut target: Target,
        mut interrupt: Interrupt,
    ) -> Result<Exit, CliError> {
        let (bucket, version) = (self.bucket.as_ref(), self.rdb_version.map(Version));
        let export = RdbExport { backup, bucket, prefix: self.prefix.as_ref(), version };
        let mut progress = Progress::of_partitions();
        let body = interrupt.cancels(export.encode(connection, &mut progress)).await;
        progress.end();
        let body = body.inspect_err(|_| note("note: nothing was written"))?;
        let written = kv_rdb::write_file(body.version, body.content, &mut target.writer).map_err(io::Error::other);
        written.and_then(|()| target.finish()).map_err(|error| self.write_error(error))?;
        let readers = match body.version {
            Version::REDIS_5 => "Redis 5 or newer, and Valkey",
            Version::REDIS_7 => "Redis 7.0 or newer, and Valkey",
            Version::REDIS_7_4 => "Redis 7.4 or newer; Valkey 9 needs --rdb-version 80",
            Version::REDIS_8_8 => "Redis 8.8 or newer; another server needs its own --rdb-version",
            Version::VALKEY_9 => "Valkey 9 or newer",
            _ => "Redis 7.2 or newer, and Valkey",
        };
        note(format_args!("exported {progress}, for {readers}"));
        Ok(if body.lacks_siblings { Exit::Usage } else { Exit::Done })
    }

    /// Returns the number of keys and bytes written.
    fn write(bucket: &Name, page: Page<TypedEntry>, target: &mut Target) -> io::Result<(u64, u64)> {
        let (keys, mut bytes) = (page.items.len() as u64, 0);
        for entry in page.items {
            let mut line = serde_json::to_vec(&ExportedKey::new(bucket.as_ref(), entry))?;
            line.push(b'\n');
            bytes += line.len() as u64;
            target.writer.write_all(&line)?;
        }
        target.writer.flush()?;
        Ok((keys, bytes))
    }

    fn describe_incomplete(&self, progress: &Progress) -> String {
        match is_standard(&self.output) {
            true => format!("the output is incomplete: {progress}"),
            false => format!("{} was not written", self.output.display()),
        }
    }

    fn write_error(&self, error: io::Error) -> CliError {
        if is_standard(&self.output) {
            return CliError::Output(error);
        }
        CliError::File { path: self.output.display().to_string(), reason: error.to_string() }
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
