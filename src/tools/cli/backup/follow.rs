//! `kv-cli backup --follow`: runs an archiver, and takes the backups of the same place on a schedule.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use kv_admin::Tree;
use kv_archive::archiver::{Archiver, Settings};
use kv_archive::time::format_ms;
use kv_backup::codec::Codec;
use kv_backup::job::BackupJob;
use kv_backup::losses;
use kv_backup::place::Place;
use kv_backup::records::record_place;
use kv_backup::series::Series;
use kv_backup::series_writer::{Mode, list_for_backup};
use kv_cli_runtime::{CliError, Exit, Interrupt, count, note, now_ms};
use kv_client::Client;
use kv_coordination::registry::{CLUSTER, ClusterRecord};
use tokio::time::sleep;

use super::Backup;
use crate::connection::ConnectOptions;
use crate::output::Output;

const INTERVAL: Duration = Duration::from_secs(3);
const LOG_BYTES_DEFAULT: u64 = 256 << 20;
const BASE_BYTES_MIN: u64 = 64 << 20;
const EVERY_DEFAULT: Duration = Duration::from_secs(6 * 3600);
/// After a failed backup. It doubles up to the second.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(10);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1800);

struct Running {
    /// The addresses that the options gave at the start.
    servers: Vec<String>,
    client: Client,
    archiver: Archiver,
}

fn advised(error: CliError) -> CliError {
    let advice = "The archive has stopped. Start it again as an administrator, with the current secret in KV_SECRET.";
    match error {
        CliError::Client(error) if error.is_denied() => CliError::Advised { error, advice: advice.into() },
        other => other,
    }
}

impl Backup {
    pub(super) async fn follow(
        &self,
        connection: &ConnectOptions,
        place: &Place,
        codec: &Codec,
        interrupt: &mut Interrupt,
        output: &mut Output,
    ) -> Result<Exit, CliError> {
        let mut running = interrupt.cancels(Box::pin(self.start(connection, place, codec, self.full))).await?;
        let mut mode = self.mode();
        let mut signal = Exit::Done;
        let mut backup_interrupt = Interrupt::listen()?;
        let is_complete = loop {
            let Running { servers, client, archiver } = &running;
            let stop = async { signal = interrupt.recv().await };
            let job = BackupJob { client, place, nodes: &[], mib_per_s: self.mib_per_s };
            let backups = async {
                self.take_backups(&job, codec, archiver, &mut mode, &mut backup_interrupt, output).await;
                std::future::pending().await
            };
            let moved = tokio::select! {
                result = Box::pin(archiver.run(stop)) => break result.map_err(advised)?,
                moved = Box::pin(self.start_after_move(servers, connection, place, codec)) => moved?,
                never = Box::pin(backups) => never,
            };
            running = moved;
            if signal != Exit::Done {
                break running.archiver.run(async {}).await?;
            }
        };
        let end = running.archiver.window().map(|window| format!("ends at {}", format_ms(window.until_ms)));
        let outcome = if is_complete { "stopped" } else { "stopped without archiving the last writes" };
        note(format_args!("{outcome}; the recovery window {}", end.unwrap_or("is empty".into())));
        Ok(if is_complete { Exit::Done } else { signal })
    }

    async fn start(
        &self,
        connection: &ConnectOptions,
        place: &Place,
        codec: &Codec,
        is_full: bool,
    ) -> Result<Running, CliError> {
        let settings = Settings {
            interval: INTERVAL,
            log_bytes: self.log_size.unwrap_or(LOG_BYTES_DEFAULT),
            base_bytes_min: BASE_BYTES_MIN,
            is_full,
            run: RandomState::new().hash_one(now_ms()) as u32,
            log: Box::new(note),
        };
        let servers = connection.servers()?;
        let client = connection.connect(None).await?;
        // The archiver checks its own files. The series must fit too, because every backup would fail otherwise.
        let cluster = Tree { client: &client, sync: true }.read::<ClusterRecord>(CLUSTER).await?;
        list_for_backup(place, codec, self.mode(), cluster.map(|cluster| cluster.value.id)).await?;
        let archiver = Archiver::start(client.clone(), place.clone(), codec.clone(), settings).await?;
        Ok(Running { servers, client, archiver })
    }

    /// Waits until `--node-dir` or `--config` names other addresses, and they answer. A client learns of a new address
    /// only from a node that it still reaches.
    async fn start_after_move(
        &self,
        servers: &[String],
        connection: &ConnectOptions,
        place: &Place,
        codec: &Codec,
    ) -> Result<Running, CliError> {
        loop {
            sleep(INTERVAL).await;
            if connection.servers().is_ok_and(|current| current != servers) {
                match self.start(connection, place, codec, false).await {
                    Ok(running) => {
                        note(format_args!("note: the servers are now {}", running.servers.join(",")));
                        return Ok(running);
                    }
                    Err(error) if error.exit() == Exit::Denied => return Err(advised(error)),
                    Err(error) if error.exit() == Exit::Usage => return Err(error),
                    // The node may still be starting. The present archiver warns meanwhile.
                    Err(_) => {}
                }
            }
        }
    }

    /// Runs until a signal arrives.
    async fn take_backups(
        &self,
        job: &BackupJob<'_>,
        codec: &Codec,
        archiver: &Archiver,
        mode: &mut Mode,
        interrupt: &mut Interrupt,
        output: &mut Output,
    ) {
        let mut retry_delay = RETRY_DELAY_MIN;
        loop {
            let result = async {
                if *mode != Mode::Full {
                    interrupt.cancels(self.await_next_backup(job.place, archiver)).await?;
                }
                let taken = self.take(job, None, codec, *mode, interrupt, output).await;
                // A closed pipe must not end the archive.
                _ = output.flush();
                taken?;
                *mode = Mode::Cheapest;
                interrupt.cancels(self.prune_archive(job, archiver)).await
            };
            match result.await {
                Ok(()) => retry_delay = RETRY_DELAY_MIN,
                Err(CliError::Interrupted(_)) => return,
                Err(error) => {
                    note(format_args!("warning: {error}\nThe backup is repeated in {} s.", retry_delay.as_secs()));
                    sleep(retry_delay).await;
                    retry_delay = RETRY_DELAY_MAX.min(2 * retry_delay);
                }
            }
        }
    }

    fn every_ms(&self) -> u64 {
        self.every.unwrap_or(EVERY_DEFAULT).as_millis() as u64
    }

    /// The backups of an earlier run, or of another schedule, count too.
    async fn await_next_backup(&self, place: &Place, archiver: &Archiver) -> Result<(), CliError> {
        loop {
            let newest_ms = Series::list(place).await?.newest().map(|(_, manifest)| manifest.taken_ms);
            // A backup from the future must not postpone the next one.
            let age_ms = newest_ms.map_or(u64::MAX, |newest_ms| archiver.now_ms().abs_diff(newest_ms));
            if age_ms >= self.every_ms() {
                return Ok(());
            }
            sleep(Duration::from_millis(self.every_ms() - age_ms)).await;
        }
    }

    /// The archive reaches back to the oldest backup that `--keep` counts, and for at least that many intervals.
    async fn prune_archive(&self, job: &BackupJob<'_>, archiver: &Archiver) -> Result<(), CliError> {
        let Some(keep) = self.keep else { return Ok(()) };
        let prune = async {
            // The archive may have the only copy of what the cluster has lost.
            if !losses::read(Tree { client: job.client, sync: true }).await?.is_empty() {
                note("warning: the archive is not pruned while `kv-cli cluster status` reports a possible data loss");
                return Ok(0);
            }
            let series = Series::list(job.place).await?;
            let Some((_, oldest)) = series.complete().nth_back(keep as usize - 1) else { return Ok(0) };
            let period_ms = self.every_ms().saturating_mul(keep.into());
            archiver.prune(oldest.taken_ms.min(archiver.now_ms().saturating_sub(period_ms))).await
        };
        match prune.await {
            Ok(0) => {}
            Ok(chains) => note(format_args!("pruned {} of the archive, with their segments", count(chains, "base"))),
            Err(error) => {
                record_place(job.client, job.place, |record| record.pruning_failed = true).await;
                return Err(error);
            }
        }
        Ok(())
    }
}
