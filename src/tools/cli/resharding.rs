//! Raises the number of shards of a bucket with keys, and shows how far that is.

use std::time::Duration;

use kv_admin::indexes;
use kv_cli_runtime::text::count;
use kv_cli_runtime::{CliError, Name, Progress, note};
use kv_client::{Client, ClientError, Failure};
use kv_core::id::Epoch;
use kv_diagnostics::resharding::describe_phase;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::group::ShardReport;
use kv_wire::resharding::{DiskNeed, ReshardCommand, ReshardPhase, ReshardPlan, ReshardReport, ReshardRequest};
use tokio::time::{Instant, sleep};

use crate::groups;
use crate::output::Output;
use crate::table::{Table, bytes};

const POLL: Duration = Duration::from_millis(200);
/// How long no node may answer before the command stops watching.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// How long the command waits to learn whether the bucket is empty.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
/// A wait that ends sooner is not worth a line.
const WAIT_SHOWN_MIN: Duration = Duration::from_secs(2);

/// A change of `shards` that needs a copy of the bucket.
pub struct Growth<'a> {
    client: &'a Client,
    bucket: &'a str,
    shards: u16,
    is_forced: bool,
}

pub async fn reports(client: &Client) -> Result<Vec<ReshardReport>, CliError> {
    match client.admin().request(None, ClientRequest::Reshardings).await? {
        ClientResponse::Reshardings(reports) => Ok(reports),
        _ => Err(CliError::unexpected_response()),
    }
}

pub async fn send(client: &Client, bucket: &str, command: ReshardCommand) -> Result<ReshardPlan, CliError> {
    match client.admin().request(None, ClientRequest::Reshard(ReshardRequest { bucket: bucket.into(), command })).await
    {
        Ok(ClientResponse::ReshardPlan(plan)) => Ok(*plan),
        Ok(_) => Err(CliError::unexpected_response()),
        // The reason has its own advice.
        Err(ClientError::Failure(Failure::Invalid(reason))) => Err(CliError::Usage(reason)),
        Err(error) => Err(error.into()),
    }
}

impl<'a> Growth<'a> {
    /// `None` if no copy is needed, or if the user lacks the permission to check. The caller then sets the property.
    pub async fn find(
        client: &'a Client,
        bucket: &'a str,
        shards: u16,
        is_forced: bool,
    ) -> Result<Option<Growth<'a>>, CliError> {
        let growth = Growth { client, bucket, shards, is_forced };
        let running = match reports(client).await {
            Err(CliError::Client(error)) if error.is_denied() => return Ok(None),
            result => result?,
        };
        if running.iter().any(|report| report.bucket == bucket && report.phase < ReshardPhase::Retiring) {
            return Ok(Some(growth));
        }
        let present = growth.present_shards().await?;
        if present.is_empty() || present.len() == usize::from(shards) {
            return Ok(None);
        }
        // An empty bucket cannot change either until the former shards are gone.
        if growth.report().await?.is_some_and(|report| report.phase == ReshardPhase::Retiring) {
            growth.await_retirement().await?;
        }
        let needs_copy = growth.may_have_keys(present).await? || !indexes::read(client, bucket).await?.is_empty();
        Ok(needs_copy.then_some(growth))
    }

    /// The report of a shard whose leader has not answered counts no keys, whatever the shard has.
    async fn may_have_keys(&self, mut shards: Vec<ShardReport>) -> Result<bool, CliError> {
        let deadline = Instant::now() + LEADER_WAIT_MAX;
        loop {
            if shards.iter().any(|shard| shard.group.keys > 0) {
                return Ok(true);
            }
            if shards.iter().all(|shard| shard.group.leader.is_some()) {
                return Ok(false);
            }
            if Instant::now() >= deadline {
                return Ok(true);
            }
            sleep(POLL).await;
            shards = self.present_shards().await?;
        }
    }

    async fn present_shards(&self) -> Result<Vec<ShardReport>, CliError> {
        let mut all = groups::shard_reports(self.client).await?;
        all.retain(|shard| shard.group.bucket == self.bucket);
        Ok(all)
    }

    async fn report(&self) -> Result<Option<ReshardReport>, CliError> {
        Ok(reports(self.client).await?.into_iter().find(|report| report.bucket == self.bucket))
    }

    async fn await_retirement(&self) -> Result<(), CliError> {
        let mut shown_at = Some(Instant::now() + WAIT_SHOWN_MIN);
        while let Some(report) = self.report().await?.filter(|report| report.phase == ReshardPhase::Retiring) {
            if shown_at.take_if(|at| *at <= Instant::now()).is_some() {
                note(format_args!("note: the last resharding must end first: {}", describe_phase(&report)));
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// The plan to join, if the same change is running. Otherwise it fails unless the change could start now.
    pub async fn check(&self) -> Result<Option<Epoch>, CliError> {
        let is_same = |report: &ReshardReport| report.shards == self.shards && report.phase <= ReshardPhase::Retiring;
        if let Some(running) = self.report().await?.filter(is_same) {
            return Ok(Some(running.began));
        }
        send(self.client, self.bucket, ReshardCommand::Plan { shards: self.shards, is_forced: self.is_forced }).await?;
        Ok(None)
    }

    pub async fn start(&self, output: &mut Output) -> Result<Epoch, CliError> {
        let command = ReshardCommand::Start { shards: self.shards, is_forced: self.is_forced };
        let plan = send(self.client, self.bucket, command).await?;
        if !output.is_json() {
            self.print_plan(&plan, output);
            output.flush()?;
        }
        plan.began.ok_or_else(CliError::unexpected_response)
    }

    fn print_plan(&self, plan: &ReshardPlan, output: &mut Output) {
        let bucket = Name::new(self.bucket);
        output.line(format_args!(
            "bucket {bucket}: copying {} ({}) from {} to {} shards",
            count(plan.keys, "key"),
            bytes(plan.bytes),
            plan.shards_before,
            self.shards
        ));
        let mut table = Table::new(["NODE", "NEEDS", "AVAILABLE"]);
        for DiskNeed { node, needed_bytes, available_bytes } in &plan.disks {
            table.row([node.to_string(), bytes(*needed_bytes), available_bytes.map_or("?".into(), bytes)]);
        }
        output.paragraph().table(&table);
        let cancel = format!("kv-cli bucket shards {} --cancel", bucket.argument());
        output.paragraph().line(format_args!("It goes on if this command ends. To stop it, run `{cancel}`."));
        output.line("");
    }

    /// Returns after the swap.
    pub async fn watch(&self, began: Epoch) -> Result<(), CliError> {
        let mut progress = Progress::of_keys(0);
        let result = self.poll(began, &mut progress).await;
        progress.end();
        result
    }

    async fn poll(&self, began: Epoch, progress: &mut Progress) -> Result<(), CliError> {
        let mut answered_at = Instant::now();
        let mut last: Option<(ReshardReport, Instant)> = None;
        let mut shown_wait = None;
        loop {
            match self.report().await {
                Ok(Some(report)) if report.began == began && report.phase == ReshardPhase::TurnedBack => {
                    return Err(self.turned_back(&report.detail.unwrap_or_default()));
                }
                Ok(Some(report)) if report.began == began && report.phase < ReshardPhase::Retiring => {
                    let (keys, bytes) = last.as_ref().map_or((0, 0), |(last, _)| (last.copied_keys, last.copied_bytes));
                    let new_keys = report.copied_keys.saturating_sub(keys);
                    progress.advance(
                        report.copied_keys,
                        report.total_keys,
                        new_keys,
                        report.copied_bytes.saturating_sub(bytes),
                    );
                    let since =
                        last.filter(|(last, _)| last.detail == report.detail).map_or(Instant::now(), |(_, at)| at);
                    if report.detail.is_some() && report.detail != shown_wait && since.elapsed() >= WAIT_SHOWN_MIN {
                        progress.note(format_args!("note: {}", describe_phase(&report)));
                        shown_wait.clone_from(&report.detail);
                    }
                    last = Some((report, since));
                    answered_at = Instant::now();
                }
                // A node with an earlier ring knows neither the plan nor the new shards.
                Ok(report) => match self.present_shards().await {
                    Ok(present) if present.len() == usize::from(self.shards) => return Ok(()),
                    _ if report.is_some_and(|report| report.began > began) => {
                        return Err(self.turned_back("another resharding has taken its place"));
                    }
                    _ => {}
                },
                Err(_) => {}
            }
            if answered_at.elapsed() > OUTAGE_MAX {
                let reason = "no node reports the resharding, which may be going on; see `kv-cli status`".into();
                return Err(ClientError::from(Failure::OutcomeUnknown(reason)).into());
            }
            sleep(POLL).await;
        }
    }

    fn turned_back(&self, reason: &str) -> CliError {
        CliError::Usage(format!("bucket {} keeps its shards and its keys: {reason}", Name::new(self.bucket)))
    }
}
