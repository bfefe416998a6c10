//! Helpers that run a rebalance as an operator would, and check the data afterwards.

use std::collections::BTreeMap;

use kv::client::{Client, Put};
use kv_core::id::NodeId;
use kv_core::ring::change::Action;
use kv_wire::change::{ChangeAnswer, ChangeReport, ChangeRequest, PlanReport};
use kv_wire::report::Liveness;

use crate::inspection::{cluster, locate};
use crate::load::{Done, lost};
use crate::process::Cluster;
use crate::wait::{until, until_ok};

const WRITTEN_AT_ONCE: usize = 500;
/// Replica placement is checked for one key in this many.
const LOOKED_AT: usize = 20;

pub fn join(node: u32) -> Action {
    Action::Join { node: NodeId(node) }
}

pub fn leave(node: u32) -> Action {
    Action::Leave { node: NodeId(node) }
}

/// Waits until a new node is a live member, so that it can be assigned partitions.
pub async fn is_known(nodes: &Cluster, id: u32) {
    let client = nodes.client().await;
    until(&format!("node {id} is known"), async || {
        let report = cluster(&client, 1).await?;
        let member = report.members.iter().find(|member| member.node == NodeId(id))?;
        (member.up && matches!(member.liveness, Liveness::Live { .. })).then_some(())
    })
    .await;
}

/// Writes `count` keys at w = 2, named `PREFIX-0` and so on. Each value equals its key.
pub async fn fill(client: &Client, prefix: &str, count: usize) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|number| format!("{prefix}-{number}")).collect();
    for some in keys.chunks(WRITTEN_AT_ONCE) {
        for written in client.multi_put(some.iter().map(|key| Put::new(key, key.clone()).w(2))).await {
            written.unwrap();
        }
    }
    keys
}

/// Stages the actions and returns the resulting plan.
pub async fn plan(client: &Client, actions: &[Action]) -> PlanReport {
    for action in actions {
        client.change(ChangeRequest::Stage(action.clone())).await.unwrap();
    }
    match client.change(ChangeRequest::Plan).await.unwrap() {
        ChangeAnswer::Plan(plan) => plan,
        other => panic!("{other:?}"),
    }
}

/// Stages and commits the actions. Returns the rebalance number and the plan.
pub async fn commit(client: &Client, actions: &[Action]) -> (u64, PlanReport) {
    let plan = plan(client, actions).await;
    match client.change(ChangeRequest::Commit { version: plan.version, force: false }).await.unwrap() {
        ChangeAnswer::Committed { number, .. } => (number, plan),
        other => panic!("{other:?}"),
    }
}

/// The report on the latest rebalance.
pub async fn progress(client: &Client) -> Option<ChangeReport> {
    match client.change(ChangeRequest::Progress).await.ok()? {
        ChangeAnswer::Change(report) => report.map(|report| *report),
        other => panic!("{other:?}"),
    }
}

/// Waits until the report on the latest rebalance satisfies `is_so`, and returns it.
pub async fn change_that(client: &Client, what: &str, is_so: impl Fn(&ChangeReport) -> bool) -> ChangeReport {
    until_ok(what, async || match progress(client).await {
        Some(report) if is_so(&report) => Ok(report),
        report => Err(format!("{report:#?}")),
    })
    .await
}

pub async fn ended(client: &Client, number: u64) -> ChangeReport {
    change_that(client, "the end of the change", |report| report.number == number && report.ended_ms.is_some()).await
}

/// The partition count of each node that has partitions, according to node `asked`.
pub async fn loads(client: &Client, asked: u32) -> Vec<(u32, u32)> {
    let report = cluster(client, asked).await.expect("it answers");
    let mut loads: Vec<(u32, u32)> = report
        .members
        .iter()
        .filter(|member| member.partitions > 0)
        .map(|member| (member.node.0, member.partitions))
        .collect();
    loads.sort_unstable();
    loads
}

/// Asserts that all keys written by [`fill`] and by a load are readable.
pub async fn nothing_is_lost(client: &Client, keys: &[String], done: &Done) {
    let filled: BTreeMap<String, String> = keys.iter().map(|key| (key.clone(), key.clone())).collect();
    assert_eq!(lost(client, &filled, 2).await, [""; 0]);
    assert_eq!(lost(client, &done.acknowledged, 2).await, [""; 0]);
}

/// Waits until, for a sample of the keys, the primaries agree and no other node has a copy. This takes time, because a
/// node finds its stray copies in a slow sweep over all partitions.
pub async fn are_where_they_belong(client: &Client, keys: &[String]) {
    for key in keys.iter().step_by(LOOKED_AT) {
        until_ok(&format!("{key} is where it belongs"), async || is_where_it_belongs(client, key).await).await;
    }
}

async fn is_where_it_belongs(client: &Client, key: &str) -> Result<(), String> {
    let located = locate(client, key).await;
    let mut versions = vec![];
    for replica in &located.replicas {
        let holds = replica.holds.clone().map_err(|error| format!("node {}: {error}", replica.node))?;
        if replica.owner {
            versions.push(holds.map(|held| held.context));
        } else if holds.is_some() {
            return Err(format!("node {} holds it and does not own it: {located:#?}", replica.node));
        }
    }
    let is_same = versions[0].is_some() && versions.windows(2).all(|pair| pair[0] == pair[1]);
    if is_same { Ok(()) } else { Err(format!("{located:#?}")) }
}
