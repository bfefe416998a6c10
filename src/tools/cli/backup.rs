//! `kv-cli backup`: takes an online backup of a cluster.

mod follow;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args};
use futures_util::FutureExt;
use kv_admin::Tree;
use kv_backup::codec::Codec;
use kv_backup::folder::BackupWriter;
use kv_backup::gap::describe_gaps;
use kv_backup::job::BackupJob;
use kv_backup::losses;
use kv_backup::manifest::Manifest;
use kv_backup::place::Place;
use kv_backup::records::{newest, record_backup, record_place};
use kv_backup::series::Series;
use kv_backup::series::pruning::Retention;
use kv_backup::series_writer::Mode;
use kv_backup::source::Source;
use kv_cli_runtime::duration::duration;
use kv_cli_runtime::{CliError, Exit, Interrupt, count, note};
use kv_client::Client;
use kv_core::bucket::parse_size;
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::options::{KeyOption, path};
use crate::output::Output;
use crate::table::bytes;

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

With --follow, the command runs until it is stopped. It archives every write to the transactional buckets within \
seconds, so that `kv-cli restore --at` can return to any moment. It also adds a backup to the series at each --every, \
and only those backups have the other buckets. --keep N then keeps N backups, and the archive since the oldest of them.

Use `kv-cli restore` to restore it. Tombstones are kept for reap.grace (one day by default), and restoring an older \
backup into the same cluster can resurrect deleted keys. Back up more often than that.

Examples:
  kv-cli backup /backups/shop-$(date +%F)
  kv-cli backup s3://backups/shop --series --keep 28 --key-file backup.key
  kv-cli backup s3://backups/shop --follow --keep 28
  kv-cli backup monday --mib-per-s 50      limit the load on the nodes
  kv-cli backup node2 --node 2             only node 2's partitions";

/// Take an online backup of the cluster
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP, group(ArgGroup::new("many").args(["series", "follow"]).multiple(true)))]
pub struct Backup {
    /// Directory to create, or s3://BUCKET/PREFIX
    #[arg(value_parser = path())]
    place: PathBuf,
    /// Add a full or differential backup to the series in PLACE
    #[arg(long, conflicts_with = "node")]
    series: bool,
    /// Archive the transactional buckets continuously, and add backups to the series in PLACE
    #[arg(long, conflicts_with = "node")]
    follow: bool,
    /// With --follow, the time between two backups [default: 6h]
    #[arg(long, value_name = "DURATION", requires = "follow", conflicts_with = "node", value_parser = duration)]
    every: Option<Duration>,
    /// With --follow, how much of each bucket's log the nodes keep for an outage of the archiver [default: 256MiB]
    #[arg(long, value_name = "SIZE", requires = "follow", conflicts_with = "node")]
    #[arg(value_parser = |text: &str| parse_size(text).ok_or("expected a size such as 512MiB or 2GiB"))]
    log_size: Option<u64>,
    /// Afterwards, delete all but the newest N complete backups and the full ones that they need
    #[arg(long, value_name = "N", requires = "many", conflicts_with = "node")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Take a full backup, for example to change the encryption key
    #[arg(long, requires = "many")]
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
        let place = Place::open(&self.place)?;
        let codec = self.key.codec()?;
        let interrupt = &mut Interrupt::listen()?;
        if self.follow {
            return self.follow(&connection, &place, &codec, interrupt, output).await;
        }
        let is_plain = place.is_local() && !self.series && !codec.encrypts();
        let plain = is_plain.then(|| BackupWriter::begin(&self.place)).transpose()?;
        let client = interrupt.cancels(connection.connect(None)).await?;
        let job = BackupJob { client: &client, place: &place, nodes: &self.node, mib_per_s: self.mib_per_s };
        self.take(&job, plain, &codec, self.mode(), interrupt, output).await
    }

    fn mode(&self) -> Mode {
        match (self.series || self.follow, self.full) {
            (false, _) => Mode::First,
            (true, true) => Mode::Full,
            (true, false) => Mode::Cheapest,
        }
    }

    /// Takes one backup, records it and prunes the series.
    async fn take(
        &self,
        job: &BackupJob<'_>,
        plain: Option<BackupWriter>,
        codec: &Codec,
        mode: Mode,
        interrupt: &mut Interrupt,
        output: &mut Output,
    ) -> Result<Exit, CliError> {
        let BackupJob { client, place, .. } = *job;
        // The age of a schedule must grow even if none of its backups ever succeeds.
        if self.keep.is_some() {
            interrupt.cancels(record_place(client, place, |_| {}).map(Ok)).await?;
        }
        let (source, name) = match plain {
            Some(writer) => (job.write_plain(writer, interrupt).await?, None),
            None => job.write_series(codec, mode, interrupt).await.map(|(it, name)| (it, Some(name)))?,
        };
        let folder = name.as_ref().map_or(self.place.clone(), |name| self.place.join(name));
        losses::warn(&source.manifest.losses);
        if let Some(gaps) = describe_gaps(&source.manifest.gaps) {
            print(&source, &folder, &[], output);
            let advice = "It was kept, and nothing was pruned. Fix what `kv-cli status` reports, then back up again. \
                          If you accept a loss, you need this backup to restore the keys that were still readable.";
            return Err(CliError::file(&folder, format!("the backup {gaps}. {advice}")));
        }
        let taken_ms = source.manifest.taken_ms;
        if self.node.is_empty()
            && let Err(error) = record_backup(client, taken_ms).await
        {
            note(format_args!("warning: the backup is complete, but the cluster has not recorded its time: {error}"));
        }
        if self.series || self.follow {
            record_place(client, place, |record| record.taken_ms = Some(newest(record.taken_ms, taken_ms))).await;
        }
        let mut pruned = Ok(None);
        if let Some((name, keep)) = name.zip(self.keep) {
            pruned = interrupt.cancels(prune(client, place, &name, &source.manifest, keep)).await;
            record_place(client, place, |record| record.pruning_failed = !matches!(pruned, Ok(Some(_)))).await;
        }
        let pruned = pruned.map(Option::unwrap_or_default);
        print(&source, &folder, pruned.as_deref().unwrap_or_default(), output);
        pruned.inspect_err(|_| note("note: the backup is complete, but pruning did not finish"))?;
        Ok(Exit::Done)
    }
}

/// Returns the names of the deleted backups, or `None` if it is unknown which may be deleted.
async fn prune(
    client: &Client,
    place: &Place,
    own: &str,
    manifest: &Manifest,
    keep: u32,
) -> Result<Option<Vec<String>>, CliError> {
    let losses = match losses::read(Tree { client, sync: true }).await {
        Ok(losses) => losses,
        Err(error) => {
            note(format_args!("warning: nothing is pruned, because the cluster cannot rule out a data loss: {error}"));
            return Ok(None);
        }
    };
    let retention = Retention { keep: keep as usize, replicas_min: replicas_min(client, manifest), losses };
    Series::list(place).await?.prune(own, retention).await.map(Some)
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
