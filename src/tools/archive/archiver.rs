//! Writes one era after the other.

use std::rc::Rc;
use std::time::Duration;

use kv_admin::Tree;
use kv_backup::codec::Codec;
use kv_backup::place::Place;
use kv_cli_runtime::CliError;
use kv_client::Client;
use kv_coordination::registry::{ArchiveWindow, CLUSTER, ClusterRecord};
use kv_transactions::state::SKEW_MS_MAX;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::era::Era;
use crate::era_writer::{EraWriter, Parts, read_clock};
use crate::format::SetBack;
use crate::index::{BadFiles, Index};
use crate::pruning;
pub use crate::session::Settings;
use crate::source::Source;

const START_TIMEOUT: Duration = Duration::from_secs(5);
/// A process has ten seconds to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

pub struct Archiver {
    parts: Parts,
    writer: watch::Sender<Rc<EraWriter>>,
}

impl Archiver {
    /// Fails unless the cluster and the place work, and belong together.
    pub async fn start(client: Client, place: Place, codec: Codec, settings: Settings) -> Result<Archiver, CliError> {
        let cluster = Tree { client: &client, sync: true }.read::<ClusterRecord>(CLUSTER).await?;
        let cluster = cluster.ok_or_else(CliError::unexpected_response)?.value;
        let last = Era::list(&place, &codec, &BadFiles::new()).await?.pop();
        if let Some(last) = &last
            && let Some((_, newest)) = last.index.catalogs.last_key_value()
        {
            // The archive of a new, empty cluster would otherwise hide that of the lost one.
            if newest.manifest.cluster_id != cluster.id {
                return Err(place.error("it has the archive of another cluster; choose another place"));
            }
            if !settings.is_full {
                last.root.read_encoded(&newest.metadata).await?;
            }
        }
        let source = Rc::new(Source::new(client, cluster.id));
        let parts = Parts { settings: settings.into(), source, place, codec, cluster };
        let reading = read_clock(&parts, Some(START_TIMEOUT)).await?;

        let (number, index) = last.map_or((1, Index::default()), |last| (last.number, last.index));
        let end_ms = index.last_period().map_or(0, |period| period.end_ms);
        let writer = if reading.ms + SKEW_MS_MAX < end_ms {
            // No archiver has seen when that happened, so any earlier time may have been repeated.
            EraWriter::after_set_back(&parts, number + 1, SetBack { from_ms: end_ms, to_ms: 0 }, reading)
        } else {
            EraWriter::resume(&parts, number, index, reading).await?
        };
        writer.begin().await?;
        Ok(Archiver { parts, writer: watch::Sender::new(writer.into()) })
    }

    /// When `stop` resolves, it archives the writes until then. Returns whether that has succeeded.
    pub async fn run(&self, stop: impl Future<Output = ()>) -> Result<bool, CliError> {
        let finish = async {
            stop.await;
            timeout(STOP_TIMEOUT, self.await_current()).await.unwrap_or(false)
        };
        tokio::select! {
            biased;
            is_complete = finish => Ok(is_complete),
            error = self.run_eras() => Err(error),
        }
    }

    fn writer(&self) -> Rc<EraWriter> {
        self.writer.borrow().clone()
    }

    /// As the stored files have it.
    pub fn window(&self) -> Option<ArchiveWindow> {
        self.writer().stored_window()
    }

    /// By the cluster's clock, which also dates the backups.
    pub fn now_ms(&self) -> u64 {
        self.writer().now_ms()
    }

    async fn run_eras(&self) -> CliError {
        loop {
            match self.writer().run().await {
                Ok(next) => drop(self.writer.send_replace(next.into())),
                Err(error) => return error,
            }
        }
    }

    /// Waits until the archive has every write that was acknowledged before the call.
    async fn await_current(&self) -> bool {
        let mut eras = self.writer.subscribe();
        loop {
            let writer = self.writer();
            tokio::select! {
                biased;
                _ = eras.changed() => {}
                is_current = writer.await_current() => return is_current,
            }
        }
    }

    /// Deletes the files that only the times before `horizon_ms` need. Returns the number of deleted chains.
    pub async fn prune(&self, horizon_ms: u64) -> Result<usize, CliError> {
        let pruned = pruning::prune(&self.parts.place, &self.parts.codec, horizon_ms).await;
        self.writer().compare_listing().await?;
        pruned
    }
}
