//! Takes one backup, and deletes its files if it fails.

use std::time::Duration;

use futures_util::FutureExt;
use kv_cli_runtime::{CliError, CliFuture, Exit, Interrupt, note};
use kv_client::{Client, ClientError};
use kv_core::id::NodeId;
use tokio::time::timeout;

use crate::codec::Codec;
use crate::folder::BackupWriter;
use crate::place::Place;
use crate::series_writer::{Mode, SeriesWriter};
use crate::source::{Source, keep_during};

/// How long a failed backup tries to delete its files.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(8);
/// How often a backup starts again after a node has failed.
const RESTARTS_MAX: usize = 3;

pub struct BackupJob<'a> {
    pub client: &'a Client,
    pub place: &'a Place,
    /// Empty for all nodes.
    pub nodes: &'a [u32],
    pub mib_per_s: Option<u32>,
}

impl BackupJob<'_> {
    pub async fn write_plain(&self, mut writer: BackupWriter, interrupt: &mut Interrupt) -> Result<Source, CliError> {
        let mut failed = vec![];
        loop {
            let mut source = self.open(&failed, interrupt).await?;
            let copied = interrupt.cancels(self.copy_plain(&mut source, &mut writer)).await;
            source.close().await;
            if copied.as_ref().is_err_and(|error| self.may_restart(&source, error, &mut failed)) {
                drop(writer);
                writer = BackupWriter::begin(&self.place.path)?;
                continue;
            }
            copied.inspect_err(|_| note(format_args!("note: {} was not written", self.place.path.display())))?;
            source.manifest = writer.finish(source.manifest, source.metadata.as_ref())?;
            return Ok(source);
        }
    }

    async fn open(&self, failed: &[NodeId], interrupt: &mut Interrupt) -> Result<Source, CliError> {
        let opened = Source::open(self.client, self.nodes, failed, interrupt).await;
        let needs_retry = match &opened {
            // The failed nodes may be back, as in a rolling restart.
            Err(CliError::Client(ClientError::Failure(_))) => !failed.is_empty(),
            // A node has failed just after it took its snapshot.
            Err(CliError::Client(error)) => error.retryable() && self.nodes.is_empty(),
            _ => false,
        };
        if needs_retry { Source::open(self.client, self.nodes, &[], interrupt).await } else { opened }
    }

    /// A snapshot is one moment of one replica, so another replica cannot continue it.
    fn may_restart(&self, source: &Source, error: &CliError, failed: &mut Vec<NodeId>) -> bool {
        let is_allowed = self.nodes.is_empty() && failed.len() < RESTARTS_MAX && error.exit() != Exit::Denied;
        let Some(node) = source.snapshots.admin().failed_node().filter(|_| is_allowed) else { return false };
        note(format_args!("note: starting the backup again, because node {node} has failed: {error}"));
        failed.push(node);
        true
    }

    fn copy_plain<'a>(&self, source: &'a mut Source, writer: &'a mut BackupWriter) -> CliFuture<'a, bool> {
        Box::pin(source.copy(self.mib_per_s, async |page| writer.add(page).map(Some)))
    }

    /// Also returns the new backup's name.
    pub async fn write_series(
        &self,
        codec: &Codec,
        mut mode: Mode,
        interrupt: &mut Interrupt,
    ) -> Result<(Source, String), CliError> {
        let mut failed = vec![];
        loop {
            let mut source = self.open(&failed, interrupt).await?;
            let begin =
                keep_during(&mut source.snapshots, SeriesWriter::begin(self.place, codec, mode, &source.manifest));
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
                Err(error) if self.may_restart(&source, &error, &mut failed) => {
                    interrupt.cancels(writer.discard().map(Ok)).await?;
                }
                Err(error) => {
                    note(format_args!("note: no backup was added to {}", self.place.path.display()));
                    _ = timeout(CLEANUP_TIMEOUT, writer.discard()).await;
                    return Err(error);
                }
            }
        }
    }

    /// Returns the result of [`SeriesWriter::needs_full`].
    fn copy<'a>(&'a self, source: &'a mut Source, writer: &'a mut SeriesWriter) -> CliFuture<'a, Option<String>> {
        Box::pin(async move {
            let write = async |page| {
                let added = writer.add(page).await?;
                Ok(writer.needs_full(false).is_none().then_some(added))
            };
            let has_all_keys = source.copy(self.mib_per_s, write).await?;
            if has_all_keys {
                writer.finish(&mut source.manifest, source.metadata.as_ref()).await?;
            }
            Ok(writer.needs_full(has_all_keys))
        })
    }
}
