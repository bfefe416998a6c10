//! `kv-cli coord status`: the leader, voters and sessions of the coordination service.

use clap::Args;
use kv_admin::members::{ask_all, failure_reason};
use kv_cli_runtime::{CliError, Exit, note};
use kv_client::ClientError;
use kv_core::id::NodeId;
use kv_core::ring::Member;
use kv_wire::report::{
    Inspect, Inspection, KeeperRole, NookeeperReport, ParticipantReport, ServiceReport, SessionReport, ZooKeeperReport,
};
use serde_json::json;

use super::znode::session;
use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::table::{Table, list, millis};

const AFTER_HELP: &str = "\
Shows one node's view; a node that is partitioned from the others may report a stale leader. APPLIED and LOG are the \
last applied and last stored Raft log entries. A session expires after EXPIRES IN unless a heartbeat arrives.

Examples:
  kv-cli coord status
  kv-cli coord status --all     compare the views of all nodes";

/// Show the coordination service's leader, voters and sessions
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Status {
    /// Query every node
    #[arg(long)]
    all: bool,
}

impl Status {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        if self.all {
            let response = ask_all(&client, Inspect::Service).await?;
            if output.is_json() {
                output.json(&json!({ "nodes": response.iter().map(|(m, t)| member_json(m, t)).collect::<Vec<_>>() }));
            } else {
                output.table(&side_by_side(&response));
            }
            return Ok(Exit::Done);
        }
        let Inspection::Service { node, service } = client.inspect_any(Inspect::Service).await? else {
            return Err(CliError::unexpected_response());
        };
        if output.is_json() {
            output.json(&json!({ "node": node, "service": service }));
            return Ok(Exit::Done);
        }
        match service.as_deref() {
            None => output.line(format_args!(
                "node {node} uses no coordination service: its members come from its configuration"
            )),
            Some(ServiceReport::Nookeeper(report)) => print_nookeeper(node, report, output),
            Some(ServiceReport::ZooKeeper(report)) => print_zookeeper(node, report, output),
        }
        Ok(Exit::Done)
    }
}

fn print_nookeeper(node: NodeId, report: &NookeeperReport, output: &mut Output) {
    let NookeeperReport { role, leader, leader_heard_ms, term, generation, revision, applied, last_log, .. } = report;
    output.line(format_args!("node {node} is {}", role_name(*role)));
    output.line(match leader {
        Some(leader) => {
            let heard = leader_heard_ms.map(|ms| format!(", last heartbeat {} ago", millis(ms))).unwrap_or_default();
            format!("leader    node {leader}, in term {term} of generation {generation}{heard}")
        }
        None => format!("leader    none, in term {term} of generation {generation}: metadata is read-only"),
    });
    output.line(format_args!("revision  {revision}"));
    output.line(format_args!("log       {applied} of {last_log} applied"));
    output.line("");
    let mut table = Table::new(["NODE", "ADDRESS", "ROLE"]).optional([("STORE", 1)]);
    let mut add = |participants: &[ParticipantReport], what: &str| {
        for ParticipantReport { store, node, address } in participants {
            table.row([node.to_string(), address.clone(), what.into(), store.to_string()]);
        }
    };
    add(&report.voters, "voter");
    add(&report.learners, "learner");
    output.table(&table);
    if report.changing {
        output.line("voters are changing (joint consensus): a majority of the previous voters is also required");
        output.line("");
    }
    print_sessions(&report.sessions, report.sessions_open, output);
    if let Some(trouble) = &report.trouble {
        output.paragraph().line(format_args!("problem: {trouble}"));
    }
}

fn print_zookeeper(node: NodeId, report: &ZooKeeperReport, output: &mut Output) {
    output.line(format_args!("node {node} uses ZooKeeper at {}", list(&report.servers)));
    output.line(format_args!("state     {}", report.state));
    print_sessions(report.session.as_slice(), report.session.iter().len() as u64, output);
}

fn print_sessions(sessions: &[SessionReport], open: u64, output: &mut Output) {
    if sessions.is_empty() {
        return;
    }
    let ms = |known: Option<u64>| known.map_or("?".into(), millis);
    let mut table = Table::new([])
        .optional([("SESSION", 2)])
        .required(["TIMEOUT"])
        .optional([("HEARTBEAT", 1)])
        .required(["EXPIRES IN"]);
    for report in sessions {
        let heard = report.silent_ms.map_or("?".into(), |silent_ms| format!("{} ago", millis(silent_ms)));
        table.row([session(report.session), millis(report.timeout_ms), heard, ms(report.left_ms())]);
    }
    output.paragraph().table(&table);
    if open > sessions.len() as u64 {
        note(format_args!("note: {open} sessions are open; {} are shown", sessions.len()));
    }
}

fn side_by_side(response: &[(Member, Result<Inspection, ClientError>)]) -> Table {
    let headings = ["NODE", "ADDRESS", "ROLE", "LEADER", "TERM", "REVISION", "APPLIED", "LOG", "SESSIONS", "PROBLEM"];
    let mut table = Table::new(headings);
    for (member, response) in response {
        let cells = match response {
            Ok(Inspection::Service { service: Some(service), .. }) => cells(service),
            Ok(Inspection::Service { service: None, .. }) => vec!["uses no coordination service".into()],
            other => vec![format!("down: {}", failure_reason(other))],
        };
        let is_down = !matches!(response, Ok(Inspection::Service { .. }));
        table.row_with_alert(is_down, [member.node.to_string(), member.address.clone()].into_iter().chain(cells));
    }
    table
}

fn cells(service: &ServiceReport) -> Vec<String> {
    let dash = || "-".to_string();
    match service {
        ServiceReport::Nookeeper(report) => vec![
            role_name(report.role).into(),
            report.leader.map_or_else(|| "none".into(), |leader| leader.to_string()),
            report.term.to_string(),
            report.revision.to_string(),
            report.applied.to_string(),
            report.last_log.to_string(),
            report.sessions_open.to_string(),
            report.trouble.clone().unwrap_or_else(dash),
        ],
        ServiceReport::ZooKeeper(report) => {
            let own = report.session.as_ref().map_or_else(dash, |own| session(own.session));
            vec![format!("ZooKeeper: {}", report.state), dash(), dash(), dash(), dash(), dash(), own, dash()]
        }
    }
}

fn role_name(role: KeeperRole) -> &'static str {
    match role {
        KeeperRole::Leader => "leader",
        KeeperRole::Follower => "follower",
        KeeperRole::Candidate => "candidate",
        KeeperRole::Learner => "learner",
        KeeperRole::Stopped => "stopped",
    }
}

fn member_json(member: &Member, response: &Result<Inspection, ClientError>) -> serde_json::Value {
    match response {
        Ok(Inspection::Service { service, .. }) => {
            json!({ "node": member.node, "address": member.address, "up": true, "service": service })
        }
        other => {
            json!({ "node": member.node, "address": member.address, "up": false, "trouble": failure_reason(other) })
        }
    }
}
