//! `kv-cli repair`: starts anti-entropy immediately and follows its progress.

mod bars;
mod progress;

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use kv_admin::members::{ask_all, failure_reason};
use kv_cli_runtime::{CliError, Exit, Interrupt, Name, note};
use kv_client::Client;
use kv_core::id::NodeId;
use kv_wire::report::{Inspect, Inspection};
use tokio::time::sleep;

use self::bars::Bars;
use self::progress::RepairProgress;
use crate::connection::ConnectOptions;
use crate::options::name;
use crate::output::Output;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

const AFTER_HELP: &str = "\
Compares each pair of primaries of every partition and copies missing data in both directions. Nodes do this \
automatically, both periodically and when data may be missing; this command starts it now. Ctrl-C stops watching; the \
repair continues.

Progress is shown as bars on a terminal, and otherwise as one line or JSON document per update. The exit code is 0 if \
everything was compared, and 3 if a node that is down prevented that.

Examples:
  kv-cli repair
  kv-cli repair --node 2
  kv-cli repair --bucket sessions --json | jq .received";

/// Run anti-entropy now to synchronize all replicas
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Repair {
    /// Repair only this bucket
    #[arg(long, value_parser = name())]
    bucket: Option<Name>,
    /// Repair only this node's partitions, against all their other primaries
    #[arg(long, value_name = "ID")]
    node: Option<u32>,
}

impl Repair {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let (nodes, missing) = self.start(&client).await?;
        let mut interrupt = Interrupt::ctrl_c()?;
        let mut bars = output.is_live().then(Bars::new);
        let mut progress = RepairProgress::begin(nodes);
        let mut shown = None;
        loop {
            tokio::select! {
                biased;
                exit = interrupt.recv() => return Ok(exit),
                () = progress.refresh(&client) => {}
            }
            if progress.is_over() {
                break;
            }
            match &mut bars {
                Some(bars) => bars.show(&progress),
                None if shown.as_ref() == Some(&progress) => {}
                None if output.is_json() => output.json_line(&progress.as_json()),
                None => output.line(progress.line()),
            }
            shown = Some(progress.clone());
            if !output.flush()? {
                return Ok(Exit::Interrupted);
            }
            sleep(POLL_INTERVAL).await;
        }
        drop(bars);
        match output.is_json() {
            true => output.json_line(&progress.as_json()),
            false => output.line(progress.summary()),
        }
        progress.reasons().iter().chain(&missing).for_each(|reason| note(format_args!("note: {reason}")));
        Ok(if progress.is_complete() && missing.is_empty() { Exit::Done } else { Exit::QuorumNotMet })
    }

    /// Returns the nodes that started the repair, and a message for each node that did not.
    async fn start(&self, client: &Client) -> Result<(Vec<NodeId>, Vec<String>), CliError> {
        let what = Inspect::Repair { bucket: self.bucket.clone().map(Bytes::from), all: self.node.is_some() };
        if let Some(node) = self.node {
            client.inspect(NodeId(node), what).await?;
            return Ok((vec![NodeId(node)], vec![]));
        }
        let mut begun = vec![];
        let mut missing = vec![];
        for (member, response) in ask_all(client, what).await? {
            match response {
                Ok(Inspection::Repairing { .. }) => begun.push(member.node),
                other => {
                    missing.push(format!("node {} did not start the repair: {}", member.node, failure_reason(&other)))
                }
            }
        }
        if client.ring().ring.members().iter().any(|member| member.node == NodeId::NONE) {
            missing.push("a store is still being replaced; repair again after `kv-cli cluster watch`".into());
        }
        Ok((begun, missing))
    }
}
