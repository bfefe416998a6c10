//! `kv-cli bucket shards`, and the shards in other reports.

use clap::Args;
use kv_admin::members::ask_all;
use kv_cli_runtime::text::count;
use kv_cli_runtime::{CliError, Exit, Name, note};
use kv_client::{Client, ClientError};
use kv_core::recovery::Step;
use kv_diagnostics::groups::{advise, name_shards, outliers};
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::group::{GroupReport, ShardMove, ShardReport};
use kv_wire::report::{Inspect, Inspection};
use kv_wire::resharding::ReshardCommand;
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::options::name;
use crate::output::Output;
use crate::table::{Table, bytes, list};
use crate::{confirm, groups, resharding};

const MOVES_SHOWN_MAX: usize = 32;

const AFTER_HELP: &str = "\
NODES have the shard's replicas, and the first is its preferred leader. COMMANDS/S covers the last five seconds.

For a bucket with one shard, it also counts the transactions that several shards would have refused.

A bucket is held if a recovery has returned the cluster's metadata to a state from before its latest shards. It serves \
no request until you adopt or discard those shards. Start every node that still has its disk first.

Examples:
  kv-cli bucket shards db1
  kv-cli bucket shards db1 --json
  kv-cli bucket shards db1 --cancel
  kv-cli bucket shards db1 --adopt";

/// Show the slots, leader, size and load of a transactional bucket's shards
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Shards {
    /// Bucket name
    #[arg(value_parser = name())]
    name: Name,
    /// Stop the bucket's resharding, and delete the new shards
    #[arg(long, group = "action")]
    cancel: bool,
    /// Continue a held bucket with its newer shards, and delete the present ones
    #[arg(long, group = "action")]
    adopt: bool,
    /// Continue a held bucket with its present shards, and delete the newer ones
    #[arg(long, group = "action")]
    discard: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Shards {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        if self.adopt || self.discard {
            return self.end_hold(&client, &connection.as_arguments(None), output).await;
        }
        if self.cancel {
            resharding::send(&client, self.name.as_text().unwrap_or_default(), ReshardCommand::Cancel).await?;
        }
        let mut shards = groups::shard_reports(&client).await?;
        shards.retain(|shard| Some(shard.group.bucket.as_str()) == self.name.as_text());
        let Some(total) = GroupReport::totals(&shards).pop() else {
            let reason = "it is not transactional, or it is a Redis database before its first write";
            return Err(CliError::Usage(format!("bucket {} has no shards: {reason}", self.name)));
        };
        let (cross_slot, are_all_up) = count_cross_slot(&client, &total.bucket).await?;
        let mut running = resharding::reports(&client).await?;
        running.retain(|report| report.bucket == total.bucket);
        if output.is_json() {
            output.json(&json!({
                "bucket": total.bucket, "shards": shards, "cross_slot_transactions": cross_slot,
                "resharding": running.first(),
            }));
            return Ok(Exit::Done);
        }
        output.table(&table(&shards));
        let options = connection.as_arguments(None);
        let mut problems = Vec::from_iter(advise(&total, &shards, are_all_up, &options));
        problems.extend(outliers(&shards, &options));
        problems.extend(running.iter().map(|report| kv_diagnostics::resharding::advise(report, &options)));
        output.problems(&problems);
        if shards.len() == 1 {
            output.paragraph().line(format_args!(
                "So far, {} used several hash slots, which needs a bucket with one shard.",
                count(cross_slot, "transaction")
            ));
        }
        Ok(Exit::Done)
    }

    /// `cluster` holds the connection options to repeat in suggested commands.
    async fn end_hold(&self, client: &Client, cluster: &str, output: &mut Output) -> Result<Exit, CliError> {
        let bucket = self.name.as_text().unwrap_or_default();
        let (command, question, outcome) = if self.adopt {
            (ReshardCommand::Adopt, "Adopt them, and delete the bucket's present shards?", "adopted")
        } else {
            (ReshardCommand::Discard, "Delete them, with the writes that only they have?", "discarded")
        };
        let ClientResponse::Problems(problems) = client.admin().request(None, ClientRequest::Problems).await? else {
            return Err(CliError::unexpected_response());
        };
        let step = Step::AdoptShards { bucket: bucket.into() };
        let Some(hold) = problems.iter().find(|problem| problem.step == step) else {
            let reason = format!("nothing was changed: `kv-cli{cluster} cluster status` lists no hold of that bucket");
            return Err(CliError::Usage(reason));
        };
        if !output.is_json() {
            output.line(&hold.summary);
        }
        if !confirm::confirmed(question, self.yes, output)? {
            note("nothing was changed");
            return Ok(Exit::Usage);
        }
        resharding::send(client, bucket, command).await?;
        let line = format!("the shards are {outcome}; `kv-cli{cluster} cluster status` shows the next step");
        output.json_or_line(&json!({ "bucket": bucket, "held_shards": outcome }), line);
        Ok(Exit::Done)
    }
}

/// Also returns whether all nodes have answered.
async fn count_cross_slot(client: &Client, bucket: &str) -> Result<(u64, bool), ClientError> {
    let responses = ask_all(client, Inspect::Stats).await?;
    // Every replica has the bucket's count.
    let counts = responses.iter().filter_map(|(_, response)| match response {
        Ok(Inspection::Stats(stats)) => stats.cross_slot.get(bucket).copied(),
        _ => None,
    });
    Ok((counts.max().unwrap_or(0), responses.iter().all(|(_, response)| response.is_ok())))
}

fn table(shards: &[ShardReport]) -> Table {
    let mut table = Table::new(["SHARD", "SLOTS", "NODES", "LEADER", "VOTERS", "LAG", "KEYS", "DATA", "COMMANDS/S"]);
    for ShardReport { shard, slots, nodes, commands_per_s, group, .. } in shards {
        let GroupReport { voters, replicas, lag, keys, .. } = group;
        let mut cells = vec![shard.to_string(), slots.to_string(), list(nodes)];
        match group.leader {
            Some(leader) => {
                cells.extend([leader.to_string(), format!("{voters} of {replicas}"), lag.to_string()]);
                cells.extend([keys.to_string(), bytes(group.bytes), commands_per_s.to_string()]);
            }
            None => cells.push("none".into()),
        }
        table.row_with_alert(group.leader.is_none() || voters < replicas, cells);
    }
    table
}

/// The shards that the staged actions would move.
pub async fn planned_moves(client: &Client) -> Result<Vec<ShardMove>, CliError> {
    if client.admin().shard_routes().await.values().all(|shards| shards.len() == 1) {
        return Ok(vec![]);
    }
    match client.admin().request(None, ClientRequest::ShardPlan).await? {
        ClientResponse::ShardMoves(moves) => Ok(moves),
        _ => Err(CliError::unexpected_response()),
    }
}

pub fn print_moves(moves: &[ShardMove], output: &mut Output) {
    if moves.is_empty() {
        return;
    }
    let mut table = Table::new(["TRANSACTIONAL BUCKET", "SHARD", "FROM", "TO"]);
    for ShardMove { bucket, shard, from, to } in moves.iter().take(MOVES_SHOWN_MAX) {
        table.row([Name::new(bucket.as_str()).to_string(), shard.to_string(), list(from), list(to)]);
    }
    output.paragraph().table(&table);
    let replicas = count(moves.iter().map(|one| one.to.len()).sum::<usize>(), "replica");
    let rest = if moves.len() > MOVES_SHOWN_MAX { " --json lists them all." } else { "" };
    output.paragraph().line(format_args!("The plan copies {replicas} of {}.{rest}", count(moves.len(), "shard")));
}

/// What a rebalance waits for, as far as the user may see it.
pub async fn waits(client: &Client) -> Vec<String> {
    let all = groups::shard_reports(client).await.unwrap_or_default();
    let lines = ShardReport::by_bucket(&all).filter(|shards| shards.len() > 1).filter_map(|shards| {
        let bucket = Name::new(shards[0].group.bucket.as_str()).argument();
        let named = name_shards(shards, |shard| shard.is_moving)?;
        Some(format!("bucket {bucket} waits for the replicas of {named}; see `kv-cli bucket shards {bucket}`"))
    });
    lines.collect()
}
