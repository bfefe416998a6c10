//! A client whose pipelines change large collections, so that the steps of a batch share their decoded pages.
//!
//! As in [`large_values`](super::large_values), each step depends only on its number and runs once. Between the steps
//! are scripts that panic after changing the same pages, and commands that make the leader store them. Every read must
//! show a sequential model, and unless the run destroys data, a linearizable one must show every acknowledged step.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kv_test_support::resp::Reply;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::durability::KEY_PREFIX;
use super::large_values::{HASH_TAG, check_no_damage, eval, read_each_replica, send, send_all};
use super::panics;
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::redis_clients::RETRY_PAUSE;

const STEPS_PER_PIPELINE: usize = 6;
/// The number of fields and of members.
const NAMES: u32 = 150;
/// An element of 12 numbers has about 100 bytes, so that each collection soon has several pages.
const REPEATS: usize = 12;

#[derive(Default)]
struct Model {
    steps: u64,
    list: VecDeque<u64>,
    hash: BTreeMap<u32, u64>,
    sorted_set: BTreeMap<u32, u64>,
}

/// A Lua expression for the element with this number.
fn element(number: impl Into<u64>) -> String {
    format!("string.rep('{:07},', {REPEATS})", number.into())
}

fn text(numbers: impl Iterator<Item = u64>) -> Reply {
    Reply::Bulk(String::from_iter(numbers.map(|number| format!("{number:07},").repeat(REPEATS))).into())
}

impl Model {
    fn after(steps: u64, seed: u64) -> Model {
        let mut model = Model::default();
        while model.steps < steps {
            model.step(seed);
        }
        model
    }

    /// Returns the command that takes the same step, and replies with the new number of steps.
    fn step(&mut self, seed: u64) -> String {
        let number = self.steps;
        self.steps += 1;
        let rng = &mut StdRng::seed_from_u64(seed ^ number << 32);
        let value = element(number);
        // The counter is a field, so that a step changes nothing but resident collections.
        let mut script = format!("if (call('hget', 'hash', 'steps') or '0') ~= '{number}' then return end");
        for _ in 0..3 {
            let name = rng.random_range(0..NAMES);
            let member = element(name);
            self.hash.insert(name, number);
            self.sorted_set.insert(name, number);
            self.list.push_back(number);
            script += &format!(" call('hset', 'hash', {name}, {value}) call('zadd', 'zset', {number}, {member})");
            script += &format!(" call('rpush', 'list', {value})");
        }
        let name = rng.random_range(0..NAMES);
        self.hash.remove(&name);
        self.sorted_set.remove(&name);
        script += &format!(" call('hdel', 'hash', {name}) call('zrem', 'zset', {})", element(name));
        let popped = if rng.random_ratio(1, 40) { 60 } else { 1 };
        self.list.drain(..popped.min(self.list.len()));
        script += &format!(" call('lpop', 'list', {popped}) return call('hincrby', 'hash', 'steps', 1)");
        eval("EVAL", &script)
    }

    fn contents(&self) -> [Reply; 3] {
        let mut ranked = Vec::from_iter(self.sorted_set.iter().map(|(member, score)| (*score, u64::from(*member))));
        ranked.sort_unstable();
        let members = ranked.into_iter().map(|(_, member)| member);
        [text(self.list.iter().copied()), text(self.hash.values().copied()), text(members)]
    }
}

/// A command that must change no contents.
fn interruption(rng: &mut StdRng) -> Option<String> {
    let script = match rng.random_range(0..12) {
        0 => "call('lpush', 'list', 1) call('zadd', 'zset', 0, 1) call('hset', 'hash', 1, 'plantedcommand')",
        1 => "call('lpop', 'list', 30) call('hdel', 'hash', 'steps') call('zadd', 'zset', 0, 'plantedcommand')",
        2 => "call('expire', 'zset', 100000) call('persist', 'hash')",
        3 => "call('expire', 'hash', 100000) call('persist', 'zset')",
        4 => &format!(
            "if call('exists', 'list') == 1 then call('rename', 'list', '{KEY_PREFIX}{HASH_TAG}moved') \
             call('rename', 'moved', '{KEY_PREFIX}{HASH_TAG}list') end"
        ),
        5 => "redis.call('keys', '*')",
        _ => return None,
    };
    Some(eval("EVAL", script))
}

/// Returns the model that the collections agree with, or `None` if the read fails.
async fn read(node: u32, may_be_stale: bool, seed: u64) -> Result<Option<Model>, String> {
    let script = format!(
        "local values = '' for name = 0, {NAMES} do values = values .. (call('hget', 'hash', name) or '') end \
         return {{tonumber(call('hget', 'hash', 'steps') or 0), table.concat(call('lrange', 'list', 0, -1)), values, \
         table.concat(call('zrange', 'zset', 0, -1))}}"
    );
    let Some(Reply::Array(found)) = send(node, may_be_stale, &[eval("EVAL_RO", &script)]).await else {
        return Ok(None);
    };
    let Reply::Integer(steps) = found[0] else { return Err(format!("the number of steps is {}", found[0])) };
    let model = Model::after(steps as u64, seed);
    if found[1..] != model.contents() {
        return Err(format!("node {node} returns wrong collections after {steps} steps"));
    }
    Ok(Some(model))
}

pub async fn run(nodes: u32, duration: Duration, seed: u64, may_lose_writes: bool) -> Result<(), String> {
    panics::hide_messages();
    let rng = &mut StdRng::seed_from_u64(seed);
    let end = Instant::now() + duration;
    let mut acknowledged = 0;
    for node in (1..=nodes).cycle().take_while(|_| Instant::now() < end) {
        read(node, true, seed).await?;
        if let Some(mut model) = read(node, false, seed).await? {
            if model.steps < acknowledged && !may_lose_writes {
                return Err(format!("node {node} has {} of {acknowledged} acknowledged steps", model.steps));
            }
            acknowledged = model.steps;
            let commands = (0..STEPS_PER_PIPELINE).flat_map(|_| [Some(model.step(seed)), interruption(rng)]);
            for reply in send_all(node, false, &Vec::from_iter(commands.flatten())).await.unwrap_or_default() {
                if let Reply::Integer(steps) = reply {
                    acknowledged = steps as u64;
                }
            }
        }
        sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

pub async fn finish(plan: &Plan, recorder: &Recorder) -> Result<(), String> {
    read_each_replica(plan, recorder, async |node| Ok(read(node, true, plan.seed).await?.is_some())).await?;
    check_no_damage(plan, recorder)
}
