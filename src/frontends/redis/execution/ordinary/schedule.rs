//! The order in which the commands of a transaction run.
//!
//! All steps on one key form a *group*, which is one atomic request. Groups run concurrently. A task such as `RENAME`
//! or `KEYS` must see the earlier steps on its keys, so it closes their groups; later steps on those keys form new
//! ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kv_core::access::Right;
use kv_core::key::Key;
use kv_core::request::Failure;
use kv_resp::Reply;

use super::interpreter::check_limit;
use super::runner::{run, run_program};
use super::watch::WatchedVersions;
use crate::commands::pubsub::publish_from_script;
use crate::commands::{Scope, Task};
use crate::error::{CommandError, CommandResult, aborted, failure_reply, not_atomic, transactions_advice};
use crate::execution::join::Joiner;
use crate::execution::plan::{Plan, Planned};
use crate::execution::step::KeyStep;
use crate::pacer::Pacer;
use crate::store::Client;
use crate::store::program::ProgramMode;
use crate::table::{Handler, Join};

/// A group is encoded, decoded and evaluated without yielding.
const GROUP_STEPS_MAX: usize = 100_000;

/// Runs `EXEC`. Returns `None`, having done nothing, if a watched key has changed or `WATCH` has failed.
pub async fn exec(
    planned: Vec<Planned>,
    watched: &WatchedVersions,
    has_watch_failed: bool,
    client: &Arc<Client>,
) -> CommandResult<Option<Vec<Reply>>> {
    let _shared = client.channel.share_budget(true);
    let mut schedule = Schedule::new(client.clone());
    for Planned { plan, client, .. } in planned {
        schedule.pacer.pace(0).await;
        schedule.add(plan, &client).await.map_err(|error| aborted(&error))?;
    }
    schedule.check_atomic()?;
    if has_watch_failed || watched.has_expired_key(client.now_ms()) {
        return Ok(None);
    }
    schedule.run(watched).await
}

/// Where a reply belongs: the index of its command, and of its key within that command.
type Position = (usize, usize);

struct KeyGroup {
    client: Arc<Client>,
    steps: Vec<(Position, KeyStep)>,
    bytes: usize,
}

impl KeyGroup {
    fn steps(&self) -> impl Iterator<Item = &KeyStep> + Clone {
        self.steps.iter().map(|(_, step)| step)
    }

    /// Other keys may have changed already, so the transaction's time limit does not stop ordinary writes. Their cost
    /// is in proportion to the request. That of a command that names its key many times is not.
    async fn run(&self, key: &Key) -> Result<Vec<Reply>, Failure> {
        let repeats_key = |step: &KeyStep| match step {
            KeyStep::Command(call) => matches!(call.command.handler, Handler::Multi(_)),
            KeyStep::Script(..) => false,
        };
        let is_read = self.steps().all(KeyStep::is_read_only);
        if is_read || self.steps().any(repeats_key) {
            self.client.channel.budget().for_part(is_read).check()?;
        }
        run(&self.client, key, self.steps(), ProgramMode::Atomic).await
    }
}

/// A task and the groups that must finish before it.
struct Stage {
    groups: BTreeMap<Key, KeyGroup>,
    command: usize,
    task: Task,
}

struct Schedule {
    client: Arc<Client>,
    stages: Vec<Stage>,
    /// Whether any stage touches a key. Keyless scripts do not.
    has_keyed_tasks: bool,
    open: BTreeMap<Key, KeyGroup>,
    /// The tasks that run last, by command. They include all publishing, which keeps the messages in order.
    last: BTreeMap<usize, Task>,
    replies: Vec<Joiner>,
    reply_bytes: usize,
    /// The part of `reply_bytes` that waits in `last`.
    unpublished_bytes: usize,
    pacer: Pacer,
}

impl Schedule {
    fn new(client: Arc<Client>) -> Schedule {
        let (stages, open, last, replies, reply_bytes, unpublished_bytes, pacer) = Default::default();
        Schedule { client, stages, has_keyed_tasks: false, open, last, replies, reply_bytes, unpublished_bytes, pacer }
    }

    async fn add(&mut self, plan: Plan, client: &Arc<Client>) -> CommandResult<()> {
        let command = self.replies.len();
        let (join, parts) = if let Plan::Split(split) = &plan { (split.join, split.len()) } else { (Join::Any, 1) };
        self.replies.push(Joiner::new(join, parts));
        match plan {
            Plan::Reply(reply) if !self.fits(&reply) => return Err(CommandError::ReplyTooLarge),
            Plan::Reply(reply) => self.record((command, 0), reply).await,
            Plan::Step(name, step) => self.add_step(client, name, (command, 0), step)?,
            Plan::Split(split) => {
                for (part, (name, call)) in split.enumerate() {
                    self.add_step(client, name, (command, part), KeyStep::Command(call))?;
                    self.pacer.pace(0).await;
                }
            }
            Plan::Forward(_) | Plan::Scatter(_) => unreachable!("the leader runs such a transaction"),
            Plan::Task(task) => {
                let groups = match &task.scope {
                    Scope::Keys(keys) => keys.iter().filter_map(|key| self.open.remove_entry(key)).collect(),
                    Scope::AllKeys => std::mem::take(&mut self.open),
                    Scope::AfterKeys => {
                        self.last.insert(command, task);
                        return Ok(());
                    }
                };
                self.has_keyed_tasks |= !task.scope.is_empty();
                self.stages.push(Stage { groups, command, task });
            }
        }
        Ok(())
    }

    fn add_step(&mut self, client: &Arc<Client>, name: Bytes, position: Position, step: KeyStep) -> CommandResult<()> {
        let key = client.key(name);
        let new_group = || KeyGroup { client: client.clone(), steps: Vec::with_capacity(1), bytes: 0 };
        let group = self.open.entry(key.clone()).or_insert_with(new_group);
        // One request has one user and one set of quorums: those of its last step.
        if group.client.caller.name() != client.caller.name() {
            client.require(&[Right::Read, Right::Write], &key)?;
        }
        group.client = client.clone();
        group.bytes += step.weight();
        group.steps.push((position, step));
        check_limit("commands", group.steps.len(), GROUP_STEPS_MAX)?;
        Ok(check_limit("bytes of arguments", group.bytes, client.limits().link_queue_bytes_max as usize)?)
    }

    /// Returns `None`, having done nothing, if a watched key has changed.
    async fn run(mut self, watched: &WatchedVersions) -> CommandResult<Option<Vec<Reply>>> {
        if !watched.is_empty() {
            let has_run = self.run_watched(watched).await?;
            if !has_run {
                return Ok(None);
            }
        }
        if let Some(bucket) = self.bucket_of_several_keys() {
            self.client.node().redis.non_atomic.record(bucket);
        }
        // If the transaction is a single program, its failure is the failure of `EXEC`.
        let is_single = self.open.len() == 1 && !self.has_keyed_tasks;
        if let Some(only) = self.open.first_entry().filter(|group| is_single && group.get().steps.len() > 1) {
            let (key, group) = only.remove_entry();
            let replies = run(&group.client, &key, group.steps(), ProgramMode::Atomic).await?;
            self.record_group(group, Ok(replies)).await;
        }
        for Stage { groups, command, task } in std::mem::take(&mut self.stages) {
            self.run_groups(groups).await;
            self.record((command, 0), task.reply.await).await;
        }
        let groups = std::mem::take(&mut self.open);
        self.run_groups(groups).await;
        self.reply_bytes -= std::mem::take(&mut self.unpublished_bytes);
        for (command, task) in std::mem::take(&mut self.last) {
            self.record((command, 0), task.reply.await).await;
        }
        Ok(Some(self.replies.into_iter().map(Joiner::finish).collect()))
    }

    /// Repeats a key that several stages use.
    fn keys(&self) -> impl Iterator<Item = &Key> {
        let staged = self.stages.iter().flat_map(|stage| {
            stage.groups.keys().chain(if let Scope::Keys(keys) = &stage.task.scope { &keys[..] } else { &[] })
        });
        self.open.keys().chain(staged)
    }

    /// The bucket of the second key, if the transaction has one.
    fn bucket_of_several_keys(&self) -> Option<&Bytes> {
        let mut keys = self.keys();
        let first = keys.next()?;
        keys.find(|key| *key != first).map(|key| &key.bucket)
    }

    /// Refuses a transaction that needs several requests, if it uses a database with `resp_strict`.
    fn check_atomic(&self) -> CommandResult<()> {
        let keyed_stages = self.stages.iter().filter(|stage| !stage.task.scope.is_empty());
        let requests = self.open.len() + keyed_stages.map(|stage| stage.groups.len() + 1).sum::<usize>();
        if requests < 2 && self.bucket_of_several_keys().is_none() {
            return Ok(());
        }
        // A command on all keys names none, and applies to the selected database.
        let has_all_keys = self.stages.iter().any(|stage| matches!(stage.task.scope, Scope::AllKeys));
        let mut buckets = self.keys().map(|key| &key.bucket).chain(has_all_keys.then_some(&self.client.bucket));
        match buckets.find(|bucket| self.client.node().is_strict_database(bucket)) {
            Some(bucket) => Err(aborted(&not_atomic(bucket))),
            None => Ok(()),
        }
    }

    /// Runs the only group, if there is one, on the condition that the watched key is unchanged.
    async fn run_watched(&mut self, watched: &WatchedVersions) -> CommandResult<bool> {
        let bucket = self.client.bucket.clone();
        let unsupported = || {
            aborted(&CommandError::other(format!(
                "WATCH cannot guard other keys, which live on different nodes; watch the one that is changed, and use \
                 no other key in the transaction; {}",
                transactions_advice(&bucket)
            )))
        };
        if self.has_keyed_tasks || self.open.len() > 1 {
            return Err(unsupported());
        }
        let Some((key, group)) = self.open.pop_first() else { return Ok(watched.are_unchanged(&self.client).await?) };
        let (condition, steps) = (watched.sole_condition(&key).ok_or_else(unsupported)?, Vec::from_iter(group.steps()));
        let Some(replies) = run_program(&group.client, &key, &steps, ProgramMode::Atomic, condition).await? else {
            return Ok(false);
        };
        self.record_group(group, Ok(replies)).await;
        Ok(true)
    }

    async fn run_groups(&mut self, groups: BTreeMap<Key, KeyGroup>) {
        let has_scripts = groups.values().flat_map(KeyGroup::steps).any(KeyStep::is_script);
        let concurrency = self.client.concurrency().div_ceil(if has_scripts { KeyStep::SCRIPT_COST } else { 1 });
        let requests = stream::iter(groups).map(|(key, group)| async move { (group.run(&key).await, group) });
        let mut results = requests.buffer_unordered(concurrency);
        while let Some((result, group)) = results.next().await {
            self.record_group(group, result).await;
        }
    }

    async fn record_group(&mut self, group: KeyGroup, result: Result<Vec<Reply>, Failure>) {
        let replies = result.unwrap_or_else(|failure| vec![failure_reply(failure); group.steps.len()]);
        for ((position, _), reply) in group.steps.into_iter().zip(replies) {
            if !matches!(reply, Reply::Publishing { .. }) || !self.fits(&reply) {
                self.record(position, reply).await;
                continue;
            }
            let (client, bytes) = (group.client.clone(), reply.weight());
            self.reply_bytes += bytes;
            self.unpublished_bytes += bytes;
            let publish = async move { Ok(publish_from_script(&client, reply).await) };
            self.last.insert(position.0, Task::new(Scope::AfterKeys, publish));
        }
    }

    async fn record(&mut self, (command, part): Position, mut reply: Reply) {
        if !self.fits(&reply) && !matches!(reply, Reply::Integer(_) | Reply::Null) && reply != Reply::OK {
            reply = Reply::Error("UNKNOWN the reply was dropped because EXEC exceeds limits.message_bytes_max".into());
        }
        let bytes = reply.weight();
        self.reply_bytes += bytes;
        self.replies[command].add(part, reply);
        self.pacer.pace(bytes).await;
    }

    fn fits(&self, reply: &Reply) -> bool {
        self.reply_bytes + reply.weight() <= self.client.reply_bytes_max()
    }
}
