//! Takes one backup, and deletes its files if it fails.

use std::time::Duration;

use futures_util::FutureExt;
use kv_client::Client;
use kv_tooling::{CliError, CliFuture, Interrupt, note};
use tokio::time::timeout;

use crate::codec::Codec;
use crate::folder::BackupWriter;
use crate::place::Place;
use crate::series_writer::{Mode, SeriesWriter};
use crate::source::{Source, keep_during};

/// How long a failed backup tries to delete its files.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(8);

pub struct BackupJob<'a> {
    pub client: &'a Client,
    pub place: &'a Place,
    /// Empty for all nodes.
    pub nodes: &'a [u32],
    pub mib_per_s: Option<u32>,
}

impl BackupJob<'_> {
    pub async fn write_plain(&self, mut writer: BackupWriter, interrupt: &mut Interrupt) -> Result<Source, CliError> {
        let mut source = Source::open(self.client, self.nodes, interrupt).await?;
        let copied = interrupt.cancels(self.copy_plain(&mut source, &mut writer)).await;
        source.close().await;
        copied.inspect_err(|_| note(format_args!("note: {} was not written", self.place.path.display())))?;
        source.manifest = writer.finish(source.manifest, source.metadata.as_ref())?;
        Ok(source)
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
        loop {
            let mut source = Source::open(self.client, self.nodes, interrupt).await?;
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
            let write = async |page| Ok(Some(writer.add(page).await?).filter(|_| writer.needs_full(false).is_none()));
            let has_all_keys = source.copy(self.mib_per_s, write).await?;
            if has_all_keys {
                writer.finish(&mut source.manifest, source.metadata.as_ref()).await?;
            }
            Ok(writer.needs_full(has_all_keys))
        })
    }
}
