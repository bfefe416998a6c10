//! `kv-cli top`: a live view of the cluster's workload.

use std::io;
use std::time::Duration;

use clap::Args;
use kv_cli_runtime::{CliError, Exit, Interrupt};
use kv_client::Client;
use kv_diagnostics::workload::{KeyName, Workload, combine};
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::workload::{ClientIdentity, WorkloadReports};

use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::table::{Table, list, micros};

const INTERVAL: Duration = Duration::from_secs(1);
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";
const DEFAULT_ROWS: u8 = 10;
/// The headings of the tables, and the lines between and after them.
const OTHER_LINES: usize = 12;
const KEY_CHARS_MAX: usize = 60;

const AFTER_HELP: &str = "\
On a terminal, the view is refreshed every second until Ctrl-C. Otherwise, and with --json, it is printed once. Rates \
are estimated from a sample. The slow requests are the slowest of each command and node in the last minute.

Examples:
  kv-cli top
  kv-cli top --count 1 --rows 30
  kv-cli top --json";

/// Show the busiest commands, hottest keys, slowest requests and clients of the cluster
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Top {
    /// Print this many views and exit; with --json, each is one line
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Rows of each table [default: 10, or as many as fit a live view]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=100))]
    rows: Option<u8>,
}

impl Top {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let mut interrupt = Interrupt::ctrl_c()?;
        tokio::select! {
            exit = interrupt.recv() => Ok(exit),
            result = self.watch(&client, output) => result.map(|()| Exit::Done),
        }
    }

    async fn watch(&self, client: &Client, output: &mut Output) -> Result<(), CliError> {
        let is_live = self.count.is_none() && output.is_live();
        // The nodes start to sample with this request.
        fetch(client).await?;
        for view in 0..self.count.unwrap_or(if is_live { u64::MAX } else { 1 }) {
            tokio::time::sleep(INTERVAL).await;
            let reports = fetch(client).await?;
            let fitting = if is_live { fitting_rows(&reports) } else { None };
            let workload = combine(&reports, self.rows.map(usize::from).or(fitting).unwrap_or(DEFAULT_ROWS.into()));
            if output.is_json() {
                output.json_line(&serde_json::json!(workload));
            } else {
                if is_live || view > 0 {
                    output.bytes(if is_live { CLEAR_SCREEN } else { b"\n" });
                }
                print(&workload, output);
            }
            if !output.flush()? {
                break;
            }
        }
        Ok(())
    }
}

/// Any node gathers the reports of all.
async fn fetch(client: &Client) -> Result<WorkloadReports, CliError> {
    match client.admin().request(None, ClientRequest::Workload).await? {
        ClientResponse::Workload(reports) => Ok(reports),
        _ => Err(CliError::unexpected_response()),
    }
}

fn fitting_rows(reports: &WorkloadReports) -> Option<usize> {
    let height = Some(rustix::termios::tcgetwinsize(io::stdout()).ok()?.ws_row).filter(|height| *height > 0)?;
    Some((usize::from(height).saturating_sub(OTHER_LINES + reports.nodes.len()) / 4).max(2))
}

fn print(workload: &Workload, output: &mut Output) {
    let mut nodes = Table::new(["NODE", "REQUESTS/S", "CONNECTIONS", "LIMIT PER PORT", "REFUSED"]);
    for row in &workload.nodes {
        let limit = row.connections_max.into();
        let numbers = [row.node.0.into(), row.requests_per_s, row.connections, limit, row.refused_connections];
        nodes.row_with_alert(row.connections >= limit, numbers.map(|number| number.to_string()));
    }
    let mut commands = Table::new(["COMMAND", "API", "REQUESTS/S"]);
    for row in &workload.commands {
        commands.row([command(&row.command), row.api.name().into(), row.requests_per_s.to_string()]);
    }
    let mut keys = Table::new(["HOT KEY", "REQUESTS/S", "NODES"]);
    for row in &workload.hot_keys {
        keys.row([key(&row.name, "(no read permission)"), row.requests_per_s.to_string(), list(&row.nodes)]);
    }
    let mut slow = Table::new(["SLOW REQUEST", "KEY", "TOOK", "AGO", "NODE", "CLIENT"]);
    for row in &workload.slow_requests {
        let took = micros(row.duration_us);
        let ago = format!("{} s", row.age_ms / 1000);
        let client = if row.client.name.is_empty() { row.address.to_string() } else { row.client.name.clone() };
        let script = row.script.as_ref().map_or(String::new(), |script| format!(" {script}"));
        slow.row([command(&row.command) + &script, key(&row.name, "-"), took, ago, row.node.to_string(), client]);
    }
    let mut clients = Table::new(["CLIENT", "HOST", "USER", "API", "CONNECTIONS", "REQUESTS/S", "NODES"]);
    for row in &workload.clients {
        let ClientIdentity { api, host, user, name } = &row.client;
        let identity = [if name.is_empty() { "-" } else { name }, &host.to_string(), user.as_deref().unwrap_or("-")]
            .map(String::from);
        let load = [api.name().into(), row.connections.to_string(), row.requests_per_s.to_string(), list(&row.nodes)];
        clients.row(identity.into_iter().chain(load));
    }
    output.table(&nodes);
    if !workload.missing_nodes.is_empty() {
        output.line(format_args!("No report from node {} (down or slow)", list(&workload.missing_nodes)));
    }
    for table in [commands, keys, slow, clients] {
        output.paragraph().table(&table);
    }
}

fn command(name: &str) -> String {
    name.to_uppercase().replace('|', " ")
}

fn key(name: &KeyName, otherwise: &str) -> String {
    let KeyName { bucket: Some(bucket), key: Some(key) } = name else { return otherwise.into() };
    format!("{bucket}/{key:.KEY_CHARS_MAX$}{}", if key.chars().count() > KEY_CHARS_MAX { "..." } else { "" })
}
