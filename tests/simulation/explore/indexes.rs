//! A client that writes indexed documents, and requires that each search equals a scan of them.
//!
//! A search in a transaction, which any replica may run, is compared with that transaction's reads. One outside of a
//! transaction is compared if the reads before and after it agree.

use std::time::Duration;

use kv_test_support::resp::Reply;
use kv_test_support::search::{KINDS, Query, Workload};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::durability::KEY_PREFIX;
use super::large_values::{check_no_damage, send_all};
use super::panics;
use super::vectors::Vectors;
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::redis_clients::{FINAL_READ_ATTEMPTS, RETRY_PAUSE};

const WORKLOAD: Workload = Workload(KEY_PREFIX);
const WRITES_PER_ROUND: usize = 16;
const QUERIES_PER_ROUND: usize = 3;

fn transaction(commands: Vec<String>) -> Vec<String> {
    [vec!["MULTI".into()], commands, vec!["EXEC".into()]].concat()
}

/// Returns whether any search was compared.
async fn compare(node: u32, may_be_stale: bool, rng: &mut StdRng) -> Result<bool, String> {
    let queries = Vec::from_iter((0..QUERIES_PER_ROUND).map(|_| Query::random(rng)));
    let searches = Vec::from_iter(queries.iter().map(|query| query.command.clone()));
    let scan = transaction([searches.clone(), vec![format!("GET {KEY_PREFIX}:stamp")], WORKLOAD.reads()].concat());
    let commands = if may_be_stale { scan.clone() } else { [&scan[..], &searches, &scan].concat() };
    let Some(replies) = send_all(node, may_be_stale, &commands).await else { return Ok(false) };
    let before @ Reply::Array(results) = &replies[scan.len() - 1] else { return Ok(false) };
    let documents =
        WORKLOAD.documents(&results[QUERIES_PER_ROUND + 1..]).ok_or("a read in a transaction has failed")?;
    let alone = queries.iter().zip(&replies[scan.len()..]).filter(|_| replies.last() == Some(before));
    let mut has_compared = false;
    for (query, reply) in queries.iter().zip(results).chain(alone) {
        if !matches!(reply, Reply::Error(error) if !error.starts_with("ERR")) {
            query.check(reply, &documents)?;
            has_compared = true;
        }
    }
    Ok(has_compared)
}

pub async fn run(nodes: u32, duration: Duration, seed: u64) -> Result<(), String> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let end = Instant::now() + duration;
    let mut vectors = Vectors::default();
    for node in (1..=nodes).cycle().take_while(|_| Instant::now() < end) {
        let mut writes = Vec::from_iter((0..WRITES_PER_ROUND).map(|_| WORKLOAD.write(rng)));
        writes.extend(rng.random_ratio(1, 10).then(|| "FT.DROPINDEX HASH".into()));
        writes.extend(KINDS.map(|kind| WORKLOAD.create(kind)));
        writes.push(format!("SET {KEY_PREFIX}:stamp {}", rng.random::<u64>()));
        send_all(node, false, &transaction(writes)).await;
        panics::trigger(node, rng).await?;
        compare(node, rng.random(), rng).await?;
        vectors.run_round(node, rng).await?;
        sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

pub async fn finish(plan: &Plan, recorder: &Recorder) -> Result<(), String> {
    let rng = &mut StdRng::seed_from_u64(plan.seed);
    for _ in 0..FINAL_READ_ATTEMPTS {
        let mut has_compared = false;
        for node in 1..=plan.node_count() {
            send_all(node, false, &KINDS.map(|kind| WORKLOAD.create(kind))).await;
            has_compared |= compare(node, true, rng).await?;
        }
        if has_compared {
            return check_no_damage(plan, recorder);
        }
        sleep(RETRY_PAUSE).await;
    }
    Err("no node can search the indexes".into())
}
