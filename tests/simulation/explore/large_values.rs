//! A client that changes small parts of large values in a transactional bucket, which pages them and logs deltas.
//!
//! Each step depends only on its number, and runs once in a script that counts it. Whatever was lost or repeated, every
//! read from any replica must therefore show the state of a sequential model after as many steps as its counter says.

use std::time::Duration;

use kv_core::bucket::BucketSettings;
use kv_test_support::resp::Reply;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::durability::KEY_PREFIX;
use crate::nemesis::Kind;
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::redis_clients::{FINAL_READ_ATTEMPTS, RETRY_PAUSE, connect};

pub const DAMAGED_REPLICAS: &str = "replicas: found damage";
const DATABASE: u32 = 9;
/// Lets the bucket have shards.
pub(super) const HASH_TAG: &str = "{v}";
const LISTS: usize = 8;
const STEPS_PER_ROUND: usize = 4;
const TIMEOUT: Duration = Duration::from_millis(700);

pub fn bucket() -> (String, BucketSettings) {
    (format!("db{DATABASE}"), BucketSettings { transactions: true, ..BucketSettings::default() })
}

#[derive(Default)]
struct Model {
    steps: u64,
    string: Vec<u8>,
    lists: [String; LISTS],
}

impl Model {
    fn after(steps: u64, seed: u64) -> Model {
        let mut model = Model::default();
        while model.steps < steps {
            model.step(seed);
        }
        model
    }

    /// Returns the command that takes the same step.
    fn step(&mut self, seed: u64) -> String {
        let number = self.steps;
        self.steps += 1;
        let rng = &mut StdRng::seed_from_u64(seed ^ number << 32);
        let word = format!("{number:07},");
        let mut script = format!("if (call('get', 'steps') or '0') ~= '{number}' then return end");
        // The first write fails until all nodes support the type.
        script += &format!(" call('bf.insert', 'filter', 'capacity', 2000, 'error', 1e-9, 'items', {number})");
        script += " call('json.set', 'document', '$', '[' .. string.rep('1000000,', 2100) .. '0]', 'nx')";
        script += " call('json.numincrby', 'document', '$[0,-1]', 1) call('incr', 'steps')";
        if number.is_multiple_of(40) {
            let count = rng.random_range(1000..10_000);
            self.string = word.repeat(count).into();
            script += &format!(" call('set', 'string', string.rep('{word}', {count}))");
        } else {
            let count = if rng.random_ratio(1, 8) { 400 } else { 1 };
            let offset = rng.random_range(0..self.string.len() + 5000);
            let end = offset + count * word.len();
            self.string.resize(self.string.len().max(end), 0);
            self.string[offset..end].copy_from_slice(word.repeat(count).as_bytes());
            script += &format!(" call('setrange', 'string', {offset}, string.rep('{word}', {count}))");
        }
        let list = rng.random_range(0..LISTS);
        self.lists[list].insert_str(0, &word.repeat(16));
        script += &format!(" call('lpush', {list}, string.rep('{word}', 16))");
        // This makes checkpoints long enough for faults to interrupt them.
        if number % 16 == 15 {
            script += &format!(" call('set', 'filler', string.rep('{word}', 100000))");
        }
        eval("EVAL", &script)
    }
}

pub(super) fn eval(command: &str, script: &str) -> String {
    let call = format!(
        "local function call(name, key, ...) return redis.call(name, '{KEY_PREFIX}{HASH_TAG}' .. key, ...) end"
    );
    format!("{command} \"{call} {script}\" 0")
}

pub(super) async fn send(node: u32, may_be_stale: bool, lines: &[String]) -> Option<Reply> {
    send_all(node, may_be_stale, lines).await?.pop()
}

pub(super) async fn send_all(node: u32, may_be_stale: bool, lines: &[String]) -> Option<Vec<Reply>> {
    let select = format!("SELECT {DATABASE}");
    let mut setup = vec![select.as_str(), "PING"];
    setup.extend(may_be_stale.then_some("KV.QUORUM R 1"));
    timeout(TIMEOUT, connect(node, &setup).await?.ask_all(lines)).await.ok()?
}

/// Returns the model that the values agree with, or `None` if the read fails.
async fn read(node: u32, may_be_stale: bool, seed: u64) -> Result<Option<Model>, String> {
    let lists = String::from_iter((0..LISTS).map(|list| format!("table.concat(call('lrange', {list}, 0, -1)), ")));
    let script = format!(
        "local steps = tonumber(call('get', 'steps') or 0) return {{steps, {lists} call('get', 'string') or '', \
         call('json.get', 'document', '$[0,-1]') or '[1000000,0]', \
         call('bf.card', 'filter') .. ' ' .. call('bf.exists', 'filter', math.floor(steps / 2))}}"
    );
    let Some(Reply::Array(found)) = send(node, may_be_stale, &[eval("EVAL_RO", &script)]).await else {
        return Ok(None);
    };
    let Reply::Integer(steps) = found[0] else { return Err(format!("the number of steps is {}", found[0])) };
    let model = Model::after(steps as u64, seed);
    let document = format!("[{},{steps}]", 1_000_000 + steps);
    let filter = format!("{steps} {}", steps.min(1));
    let expected =
        model.lists.iter().map(String::as_bytes).chain([&model.string[..], document.as_bytes(), filter.as_bytes()]);
    let is_equal = expected.map(|value| Reply::Bulk(value.into())).eq(found.into_iter().skip(1));
    if is_equal { Ok(Some(model)) } else { Err(format!("node {node} returns wrong large values after {steps} steps")) }
}

pub async fn run(nodes: u32, duration: Duration, seed: u64) -> Result<(), String> {
    let end = Instant::now() + duration;
    for node in (1..=nodes).cycle().take_while(|_| Instant::now() < end) {
        read(node, true, seed).await?;
        if let Some(mut model) = read(node, false, seed).await? {
            for _ in 0..STEPS_PER_ROUND {
                send(node, false, &[model.step(seed)]).await;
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

/// Calls `read` for every node, until at least one of them has answered.
pub(super) async fn read_each_replica(
    plan: &Plan,
    recorder: &Recorder,
    read: impl AsyncFn(u32) -> Result<bool, String>,
) -> Result<(), String> {
    let mut attempts = 0..FINAL_READ_ATTEMPTS;
    let mut is_readable = false;
    while !is_readable {
        attempts.next().ok_or(format!("no node can read database {DATABASE}"))?;
        sleep(RETRY_PAUSE).await;
        for node in 1..=plan.node_count() {
            is_readable |= read(node).await?;
        }
        // The only copy may be the damaged one.
        if recorder.counts().contains_key(super::recovery::NEEDS_NEW_CLUSTER) {
            break;
        }
    }
    Ok(())
}

/// Requires that no replica has needed a repair, unless a fault has changed its disk.
pub(super) fn check_no_damage(plan: &Plan, recorder: &Recorder) -> Result<(), String> {
    let damages_disks =
        plan.is_destructive() || plan.habits.forgetful || plan.temper.faults.contains(&Kind::DamageTable);
    if !damages_disks && recorder.counts().contains_key(DAMAGED_REPLICAS) {
        return Err("a replica with an intact disk has found damage".into());
    }
    Ok(())
}
