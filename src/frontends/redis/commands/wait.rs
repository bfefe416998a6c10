//! `WAIT` and `WAITAOF`. They count the copies of the connection's writes besides the first, as a lower bound.
//!
//! With `storage.sync = "always"`, a replica acknowledges only what it has fsynced, so both count the same copies. The
//! first copy stands for the local one of `WAITAOF`. With other settings, no copy is known to be fsynced.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, pending, try_join_all};
use kv_config::{EngineKind, SyncPolicy};
use kv_core::bucket::QuorumSize;
use kv_core::key::Key;
use kv_core::request::{Failure, Kind, Options};
use kv_core::shard::Shard;
use kv_resp::Reply;
use kv_transactions::state::native::NativeStep;
use kv_transactions::{Submission, Transactions};
use tokio::time::sleep;

use super::multi::parse_timeout_ms;
use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::Client;

const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
enum Form {
    Wait,
    WaitAof { has_fsync: bool },
}

/// The writes to one bucket.
struct Progress {
    bucket: Bytes,
    is_transactional: bool,
    replicas: usize,
    /// The number of nodes that are known to have all of them.
    held: Cell<usize>,
    /// `None` if there were too many.
    keys: Option<Vec<Key>>,
}

/// In a transaction, they reply at once.
pub fn queued(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let (form, ..) = parse(arguments, &client)?;
    Ok(Task::new(Scope::AfterKeys, async move { Ok(reply(form, &acknowledged(&client))) }))
}

pub async fn wait(mut arguments: Arguments<'_>, client: &Client, cancelled: impl Future<Output = ()>) -> CommandResult {
    let ((form, wanted, timeout), buckets) = (parse(&mut arguments, client)?, acknowledged(client));
    let replicated = join_all(buckets.iter().map(|bucket| bucket.reach(wanted, client)));
    tokio::select! {
        biased;
        _ = replicated => {}
        () = cancelled => {}
        () = sleep(timeout.unwrap_or_default()), if timeout.is_some() => {}
    }
    Ok(reply(form, &buckets))
}

/// Also returns the number of nodes to wait for, and the timeout.
fn parse(arguments: &mut Arguments, client: &Client) -> CommandResult<(Form, usize, Option<Duration>)> {
    if arguments.command() == "wait" {
        return Ok((Form::Wait, arguments.clamped()? + 1, parse_timeout_ms(arguments.bytes()?)?));
    }
    let local @ (0 | 1) = arguments.integer()? else {
        return Err(CommandError::other("value is out of range, value must between 0 and 1"));
    };
    let Ok(replicas @ 0..) = arguments.integer() else {
        return Err(CommandError::other("value is out of range, must be positive"));
    };
    let (timeout, storage) = (parse_timeout_ms(arguments.bytes()?)?, &client.node().config.node.storage);
    let has_fsync = storage.sync == SyncPolicy::Always && storage.engine != EngineKind::Memory;
    if !has_fsync && (local, replicas) != (0, 0) {
        return Err(CommandError::other(
            "WAITAOF cannot be used unless writes are fsynced before they are acknowledged (storage.sync = \"always\")",
        ));
    }
    Ok((Form::WaitAof { has_fsync }, replicas as usize + 1, timeout))
}

fn reply(form: Form, buckets: &[Progress]) -> Reply {
    let others = buckets.iter().map(|bucket| bucket.held.get()).min().unwrap_or(0).saturating_sub(1);
    match form {
        Form::Wait => Reply::count(others),
        Form::WaitAof { has_fsync } => {
            let counts = if has_fsync { [1, others] } else { [0, 0] };
            Reply::Array(counts.map(Reply::count).into())
        }
    }
}

/// What the replies to the writes have promised already.
fn acknowledged(client: &Client) -> Vec<Progress> {
    let view = client.node().ring.load();
    let mut writes = client.channel.recent_writes();
    // Every transactional bucket that the connection has used counts as written.
    let used = client.channel.used_buckets().into_iter().filter(|bucket| view.buckets.is_transactional(bucket));
    writes.quorums.extend(used.map(|bucket| (bucket, None)));
    let has_written = !writes.quorums.is_empty();
    if !has_written {
        writes.quorums.push((client.bucket.clone(), Some(QuorumSize::All)));
    }
    let describe = |(bucket, w): (Bytes, Option<QuorumSize>)| {
        let properties = view.buckets.settings(&bucket);
        let is_transactional = properties.transactions;
        let n = properties.n.unwrap_or(u8::MAX).min(view.ring.replication);
        let w = if is_transactional { QuorumSize::Quorum } else { w.unwrap_or(properties.w) };
        let keys =
            (!writes.is_incomplete).then(|| writes.keys.iter().filter(|key| key.bucket == bucket).cloned().collect());
        let is_zonal = !is_transactional && has_written && (writes.has_zonal || view.is_zoned(&bucket));
        let counted = if is_zonal { view.fewest_zone_primaries(client.node().start.store, n) } else { n };
        Progress { bucket, is_transactional, replicas: n.into(), held: Cell::new(w.of(counted).min(n).into()), keys }
    };
    writes.quorums.into_iter().map(describe).collect()
}

impl Progress {
    async fn reach(&self, wanted: usize, client: &Client) {
        let possible = wanted.min(self.replicas);
        while self.held.get() < possible {
            match &self.keys {
                _ if self.is_transactional => match self.await_log(self.held.get() + 1, client).await {
                    Ok(holders) => self.held.set(holders),
                    Err(_) => sleep(RETRY_DELAY).await,
                },
                Some(keys) => client.node().await_replicas(client.channel.arbiter, keys, possible, &self.held).await,
                None => return,
            }
        }
        if possible < wanted {
            pending().await
        }
    }

    /// Returns how many replicas have applied every acknowledged write, which is at least `wanted`.
    async fn await_log(&self, wanted: usize, client: &Client) -> Result<usize, Failure> {
        let mut shards = client.channel.used_shards(&self.bucket);
        // Commands such as `KV.SET` record their keys instead.
        let view = client.node().ring.load_full();
        let specs = view.buckets.shards(&self.bucket);
        match &self.keys {
            Some(keys) if !keys.is_empty() || !shards.is_empty() => {
                shards.extend(keys.iter().map(|key| Shard::of_key(specs, &key.name)))
            }
            _ => shards.extend(Shard::all(specs)),
        }
        let counts = BTreeSet::from_iter(shards).into_iter().map(|shard| self.await_shard(shard, wanted, client));
        Ok(try_join_all(counts).await?.into_iter().min().unwrap_or(wanted))
    }

    async fn await_shard(&self, shard: Shard, wanted: usize, client: &Client) -> Result<usize, Failure> {
        let slot = Transactions::of(client.node())?.group(&self.bucket, shard)?.slot();
        let options = &Options { w: Some(QuorumSize::Count(wanted as u8)), ..Options::default() };
        let submission = Submission {
            request: NativeStep::Barrier.to_request(),
            kind: Kind::Write,
            options,
            deadline: None,
            interrupt: None,
        };
        Ok(slot.submit(submission).await?.holders.len().max(wanted))
    }
}
