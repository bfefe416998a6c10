//! Clusters of 100 nodes: what a command costs, a rolling restart and the loss of a zone. `KV_SIM_NODES` sets another
//! size.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{FutureExt, join_all};
use kv::client::Client;
use kv_checkers::history::What;
use kv_core::id::NodeId;
use kv_test_support::numbers::number;
use kv_wire::report::{Inspect, Inspection};
use tokio::time::{Instant, sleep, sleep_until};

use crate::nemesis::{Bursts, Kind};
use crate::plan::{Plan, Script};
use crate::redis_workload::KEY_PREFIX;
use crate::routing::connect;
use crate::run::{Report, run_checked};
use crate::zones::{Health, Zones};

const COMMANDS: [&str; 4] = ["SET", "GET", "RPUSH", "PUBLISH"];
const CLIENTS: u32 = 10;
const WINDOW: Duration = Duration::from_secs(6);

fn node_count() -> u32 {
    number("KV_SIM_NODES").unwrap_or(100) as u32
}

/// Runs the plan with the default settings of the coordination service.
fn pass(plan: Plan) -> Report {
    run_checked(Plan {
        session_ms: 10_000,
        election_ms: 1000,
        repair_ms: plan.repair_ms.map(|_| 15_000),
        configure: |config| (config.cluster.partitions, config.cluster.coordination.snapshot_every) = (256, 5000),
        ..plan
    })
}

/// Without pings, which follow the clock and would outnumber the rest.
async fn peer_requests(client: &Client, nodes: u32) -> f64 {
    let of_node = async |node| match client.inspect(NodeId(node), Inspect::Stats).await {
        Ok(Inspection::Stats(report)) => {
            let count = |wanted| report.counters.iter().find(|(name, _)| name == wanted).unwrap().1;
            count("peer_requests") - count("peer_pings")
        }
        other => panic!("{other:?}"),
    };
    join_all((1..=nodes).map(of_node)).await.into_iter().sum::<u64>() as f64
}

/// As many as one client completes within the window.
fn rounds(command: &str) -> u32 {
    match command {
        "RPUSH" => 18,
        "PUBLISH" => 140,
        _ => 70,
    }
}

/// Each command has a new key. A push has a waiter on the next node, whose requests count, and a message a subscriber.
async fn send_commands(command: &str, node: u32) {
    let (mut sender, mut receiver) = (connect(node).await, connect(node % CLIENTS + 1).await);
    if command == "PUBLISH" {
        receiver.ask(&format!("SUBSCRIBE {node}")).await;
    }
    for key in (0..rounds(command)).map(|round| format!("{KEY_PREFIX}{node}:{round}")) {
        match command {
            "SET" => assert_eq!(sender.ask(&format!("SET {key} value")).await, "OK"),
            "GET" => assert_eq!(sender.ask(&format!("GET {key}")).await, "\"value\""),
            "PUBLISH" => assert_eq!(sender.ask(&format!("PUBLISH {node} value")).await, "1"),
            _ => {
                let push = async {
                    sleep(Duration::from_millis(80)).await;
                    sender.ask(&format!("RPUSH {key}:list value")).await
                };
                let pop = format!("BLPOP {key}:list 1");
                assert!(tokio::join!(push, receiver.ask(&pop)).1.contains("value"));
            }
        }
    }
}

/// The requests between nodes for each command, beyond those of an idle cluster.
async fn measure(client: Client, nodes: u32) -> [f64; 4] {
    // A node's first message goes to all nodes.
    join_all((1..=CLIENTS).map(async |node| connect(node).await.ask("PUBLISH first message").await)).await;
    sleep(WINDOW / 2).await;
    // Statistics ask all peers for bucket sizes, unless they have just done so.
    peer_requests(&client, nodes).await;
    let in_window = async |command: Option<&str>| {
        let (end, before) = (Instant::now() + WINDOW, peer_requests(&client, nodes).await);
        join_all((1..=CLIENTS).filter_map(|node| Some(send_commands(command?, node)))).await;
        assert!(Instant::now() < end, "{command:?} takes longer than the window");
        sleep_until(end).await;
        peer_requests(&client, nodes).await - before
    };
    let (idle, mut costs) = (in_window(None).await, [0.0; 4]);
    for (command, cost) in COMMANDS.into_iter().zip(&mut costs) {
        *cost = (in_window(Some(command)).await - idle) / f64::from(CLIENTS * rounds(command));
    }
    println!("{nodes} nodes: {costs:.2?} for {COMMANDS:?}; {idle} in {WINDOW:?} while idle");
    costs
}

#[test]
#[ignore = "slow: `make sim`"]
fn a_command_takes_as_many_messages_as_among_ten_nodes() {
    let [few, many] = [10, node_count()].map(|nodes| {
        let costs = Rc::new(Cell::default());
        let measured = costs.clone();
        let script: Script = Rc::new(move |client| {
            let measured = measured.clone();
            Box::pin(measure(client, nodes).map(move |costs| measured.set(costs)).map(Ok))
        });
        pass(Plan::scripted(0, nodes, script));
        costs.get()
    });
    assert!(
        few.iter().zip(many).all(|(few, many)| (few / 1.3..=few * 1.3).contains(&many)),
        "{COMMANDS:?}: {few:?}, {many:?}"
    );
}

#[test]
#[ignore = "slow: `make sim`"]
fn all_nodes_restart_in_turn() {
    let mut plan = Plan { nodes: node_count(), ..Plan::collections(0) };
    (plan.temper.faults, plan.temper.forget) = (vec![Kind::RollingRestart], None);
    plan.temper.bursts = Some(Bursts { size: 1, calm: Duration::from_millis(200) });
    plan.temper.fault_max = Duration::from_millis(100);
    plan.habits.duration = Duration::from_secs(10) + Duration::from_millis(800) * plan.nodes;
    let is_stop = |what: &What| matches!(what, What::Struck(text) if text.ends_with("has stopped gracefully"));
    assert_eq!(pass(plan).history.events().iter().filter(|event| is_stop(&event.what)).count() as u32, node_count());
}

#[test]
#[ignore = "slow: `make sim`"]
fn a_zone_loses_power() {
    let zones = Zones { count: 3, replication: 3, round_trip: Duration::from_millis(10), health: Health::Unknown };
    let mut plan = Plan { nodes: node_count(), zones: Some(zones), ..Plan::of(0) };
    (plan.temper.faults, plan.temper.forget) = (vec![Kind::PowerLossOfZone], None);
    // The zone's sessions expire.
    (plan.temper.fault_min, plan.temper.fault_max) = (Duration::from_secs(13), Duration::from_secs(14));
    plan.temper.rest = Some(Duration::from_secs(60));
    (plan.habits.keys, plan.habits.has_zones, plan.habits.forgetful) = (10, true, false);
    assert_eq!(pass(plan).strikes, 1);
}
