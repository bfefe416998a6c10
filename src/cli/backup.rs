//! `kv-cli backup`: takes an online backup of a cluster.
//!
//! All nodes take a snapshot at the same time and keep serving. The snapshots are read together and merged, so the
//! backup stores each key once rather than once per replica. See [`kv_client::Backup`].
//!
//! [`source`] reads the cluster. [`folder`] writes a plain directory, and [`series_writer`] adds compressed [`parts`]
//! to a [`series`] in a [`place`]. [`stored`] reads both.

pub mod codec;
mod differential;
mod folder;
pub mod gap;
pub mod history;
pub mod list;
mod local;
mod manifest;
#[cfg(test)]
mod memory;
pub mod metadata;
pub mod objects;
mod parts;
mod place;
mod records;
pub mod retry;
mod s3;
mod series;
mod series_writer;
pub mod source;
pub mod stored;
pub mod tree;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use futures_util::FutureExt;
use kv_client::Client;
use serde_json::json;
use tokio::time::timeout;

use self::codec::{Codec, KeyOption};
use self::folder::BackupWriter;
use self::gap::describe_gaps;
pub use self::manifest::{Manifest, NameLengths};
use self::place::Place;
use self::records::{newest, record_backup, record_place};
use self::series::Series;
use self::series::pruning::Retention;
use self::series_writer::{Mode, SeriesWriter};
use self::source::{Source, keep_during};
use crate::connection::ConnectOptions;
use crate::exit::{CliError, Exit};
use crate::interrupt::Interrupt;
use crate::options::path;
use crate::output::{Output, note};
use crate::table::bytes;
use crate::text::count;

/// How long a failed backup tries to delete its files.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(8);

const AFTER_HELP: &str = "\
All nodes take a snapshot at the same time and keep serving requests. The backup contains every write acknowledged \
before then. Each key is stored once, merged from all replicas, with its siblings, causal context and tombstones. \
The backup also has the bucket properties, the users with their permissions and secret hashes, and the persistent \
znodes outside /kv.

A backup appears only when it has finished, and only you can read a local one. An error, Ctrl-C, SIGTERM or SIGHUP \
deletes its files and releases the snapshots. A node that is down is skipped if a majority of each partition's \
primaries remains. The backup fails if a node restarts during it.

If a skipped node or an unreadable record may have had the only copy of a write, the backup is kept but marked as \
incomplete. It prunes nothing, and the exit code is 2. The exit code is 5 if S3 is unavailable for three minutes.

With --series, PLACE holds many compressed backups. Each stores only what changed since the last full one, unless a \
new full one is cheaper. S3 uses AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL.

Use `kv-cli restore` to restore it. Tombstones are kept for reap.grace (one day by default), and restoring an older \
backup into the same cluster can resurrect deleted keys. Back up more often than that.

Examples:
  kv-cli backup /backups/shop-$(date +%F)
  kv-cli backup s3://backups/shop --series --keep 28 --key-file backup.key
  kv-cli backup monday --mib-per-s 50      limit the load on the nodes
  kv-cli backup node2 --node 2             only node 2's partitions";

/// Take an online backup of the cluster
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Backup {
    /// Directory to create, or s3://BUCKET/PREFIX
    #[arg(value_parser = path())]
    place: PathBuf,
    /// Add a full or differential backup to the series in PLACE
    #[arg(long, conflicts_with = "node")]
    series: bool,
    /// Afterwards, delete all but the newest N complete backups and the full ones that they need
    #[arg(long, value_name = "N", requires = "series", conflicts_with = "node")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Take a full backup, for example to change the encryption key
    #[arg(long, requires = "series")]
    full: bool,
    #[command(flatten)]
    key: KeyOption,
    /// Back up only this node's data; may be repeated
    #[arg(long, value_name = "ID")]
    node: Vec<u32>,
    /// Limit the read rate, in MiB per second
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
    mib_per_s: Option<u32>,
}

impl Backup {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let (place, codec, interrupt) = (Place::open(&self.place)?, self.key.codec()?, &mut Interrupt::listen()?);
        let is_plain = place.is_local() && !self.series && !codec.encrypts();
        let plain = is_plain.then(|| BackupWriter::begin(&self.place)).transpose()?;
        let client = interrupt.cancels(connection.connect(None)).await?;
        // The age of a schedule must grow even if none of its backups ever succeeds.
        if self.keep.is_some() {
            interrupt.cancels(record_place(&client, &place, |_| {}).map(Ok)).await?;
        }
        let (source, name) = match plain {
            Some(writer) => (self.write_plain(&client, writer, interrupt).await?, None),
            None => self.write_series(&client, &place, &codec, interrupt).await.map(|(it, name)| (it, Some(name)))?,
        };
        let folder = name.as_ref().map_or(self.place.clone(), |name| self.place.join(name));
        if let Some(gaps) = describe_gaps(&source.manifest.gaps) {
            print(&source, &folder, &[], output);
            let advice = "It was kept, and nothing was pruned. Fix what `kv-cli status` reports, then back up again.";
            return Err(CliError::file(&folder, format!("the backup {gaps}. {advice}")));
        }
        let taken_ms = source.manifest.taken_ms;
        if self.node.is_empty()
            && let Err(error) = record_backup(&client, taken_ms).await
        {
            note(format_args!("warning: the backup is complete, but the cluster has not recorded its time: {error}"));
        }
        if self.series {
            record_place(&client, &place, |record| record.taken_ms = Some(newest(record.taken_ms, taken_ms))).await;
        }
        let mut pruned = Ok(vec![]);
        if let Some((name, keep)) = name.zip(self.keep) {
            let retention = Retention { keep: keep as usize, replicas_min: replicas_min(&client, &source.manifest) };
            pruned = interrupt.cancels(async { Series::list(&place).await?.prune(&name, retention).await }).await;
            record_place(&client, &place, |record| record.pruning_failed = pruned.is_err()).await;
        }
        print(&source, &folder, pruned.as_deref().unwrap_or_default(), output);
        pruned.inspect_err(|_| note("note: the backup is complete, but pruning did not finish"))?;
        Ok(Exit::Done)
    }

    async fn write_plain(
        &self,
        client: &Client,
        mut writer: BackupWriter,
        interrupt: &mut Interrupt,
    ) -> Result<Source, CliError> {
        let mut source = Source::open(client, &self.node, interrupt).await?;
        let copied = interrupt.cancels(source.copy(self.mib_per_s, async |page| writer.add(page).map(Some))).await;
        source.close().await;
        copied.inspect_err(|_| note(format_args!("note: {} was not written", self.place.display())))?;
        source.manifest = writer.finish(source.manifest, source.metadata.as_ref())?;
        Ok(source)
    }

    /// Also returns the new backup's name.
    async fn write_series(
        &self,
        client: &Client,
        place: &Place,
        codec: &Codec,
        interrupt: &mut Interrupt,
    ) -> Result<(Source, String), CliError> {
        let mut mode = match (self.series, self.full) {
            (false, _) => Mode::First,
            (true, true) => Mode::Full,
            (true, false) => Mode::Cheapest,
        };
        loop {
            let mut source = Source::open(client, &self.node, interrupt).await?;
            let begin = keep_during(&mut source.snapshots, SeriesWriter::begin(place, codec, mode, &source.manifest));
            let mut writer = match interrupt.cancels(begin).await.flatten() {
                Ok(writer) => writer,
                Err(error) => {
                    source.close().await;
                    return Err(error);
                }
            };
            let needs_full = interrupt.cancels(self.copy(&mut source, &mut writer)).await;
            source.close().await;
            match needs_full {
                Ok(None) => {
                    interrupt.cancels(writer.pending.commit(&source.manifest)).await?;
                    return Ok((source, writer.pending.name));
                }
                Ok(Some(reason)) => {
                    note(format_args!("note: taking a full backup, because {reason}"));
                    mode = Mode::Full;
                    interrupt.cancels(writer.discard().map(Ok)).await?;
                }
                Err(error) => {
                    note(format_args!("note: no backup was added to {}", self.place.display()));
                    _ = timeout(CLEANUP_TIMEOUT, writer.discard()).await;
                    return Err(error);
                }
            }
        }
    }

    /// Returns the result of [`SeriesWriter::needs_full`].
    async fn copy(&self, source: &mut Source, writer: &mut SeriesWriter) -> Result<Option<String>, CliError> {
        let write = async |page| Ok(Some(writer.add(page).await?).filter(|_| writer.needs_full(false).is_none()));
        let has_all_keys = source.copy(self.mib_per_s, write).await?;
        if has_all_keys {
            writer.finish(&mut source.manifest, source.metadata.as_ref()).await?;
        }
        Ok(writer.needs_full(has_all_keys))
    }
}

fn replicas_min(client: &Client, manifest: &Manifest) -> usize {
    let report = client.ring();
    let of_partitions = report.ring.slices().iter().map(|slice| slice.owners.len());
    let of_buckets = manifest.buckets.values().filter_map(|bucket| bucket.n).map(usize::from);
    of_partitions.chain(of_buckets).min().unwrap_or(1)
}

fn print(source: &Source, folder: &Path, pruned: &[String], output: &mut Output) {
    let Source { manifest, progress, .. } = source;
    if manifest.unreadable > 0 && manifest.is_complete() {
        let records = count(manifest.unreadable, "record");
        note(format_args!("note: the nodes could not read {records}; other replicas' copies were used"));
    }
    if output.is_json() {
        return output.json(&json!({
            "folder": folder.to_string_lossy(), "manifest": manifest, "pruned": pruned,
            "complete": manifest.is_complete(),
        }));
    }
    let nodes: Vec<String> = manifest.nodes.iter().map(|part| part.node.to_string()).collect();
    output.line(format_args!("backed up {progress}, from node {}, to {}", nodes.join(", "), folder.display()));
    output.line(format_args!("metadata: {}", manifest.describe_metadata()));
    if manifest.layout.is_some() {
        let encrypted = if manifest.is_encrypted() { ", encrypted" } else { "" };
        output.line(format_args!("stored: {}, {}{encrypted}", bytes(manifest.stored_bytes()), manifest.kind()));
    }
    pruned.iter().for_each(|name| output.line(format_args!("pruned: {name}")));
}
