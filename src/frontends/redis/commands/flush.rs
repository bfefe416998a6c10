//! `FLUSHDB` and `FLUSHALL`.
//!
//! Each shard runs its part at a time of its own. All parts record the same [`FlushCommand`] in their logs, so that
//! `kv-cli restore --before-flush` can undo exactly one command. Ordinary buckets have no log, and use a znode.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kv_core::access::{Need, Right};
use kv_core::listing::Cursor;
use kv_core::request::{Failure, Kind};
use kv_core::{msgpack, mutant};
use kv_node::admin::gateway::GatewayConnection;
use kv_node::redis::Feature;
use kv_node::runtime::env::Purpose;
use kv_resp::{Protocol, Reply};
use kv_transactions::Transactions;
use kv_wire::history::{FlushCommand, ORDINARY_FLUSH, OrdinaryFlush};
use kv_wire::tree::{TreeFailure, TreeRequest};
use rand::RngExt;

use super::atomic::Database;
use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::group::{StepKind, encode_words};
use crate::store::program::malformed;
use crate::store::{Client, bucket_of};

const PAGE_KEYS: u32 = 256;
const ATTEMPTS: u32 = 50;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// An ordinary bucket must stay available without the coordination service.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

pub fn flushdb(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    flush(arguments, session, session.database..session.database + 1)
}

pub fn flushall(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    flush(arguments, session, 0..session.node().config.node.resp.databases)
}

/// On the leader of a bucket's only shard.
pub fn flushdb_in_shard(arguments: &mut Arguments, database: &mut Database) -> CommandResult {
    parse(arguments)?;
    flush_shard(None, database)
}

/// Runs a [`StepKind::Flush`] on the leader.
pub fn run_step(step: &[u8], database: &mut Database) -> CommandResult {
    flush_shard(Some(&msgpack::decode(step).map_err(malformed)?), database)
}

fn flush_shard(command: Option<&FlushCommand>, database: &mut Database) -> CommandResult {
    for right in [Right::Write, Right::Read] {
        database.require(Need::Bucket(right, &database.settings.bucket))?;
    }
    database.access(|transaction| transaction.flush_for(command)).map(|()| Reply::OK)
}

fn parse(arguments: &mut Arguments) -> CommandResult<()> {
    if !matches!(arguments.keyword().as_deref(), None | Some("ASYNC" | "SYNC")) {
        return Err(CommandError::Syntax);
    }
    arguments.end()
}

fn flush(arguments: &mut Arguments, session: &Session, databases: Range<u32>) -> CommandResult<Task> {
    parse(arguments)?;
    let mut client = Client::clone(&session.client);
    let mut buckets = Vec::from_iter(databases.map(|database| bucket_of(session.node(), database)));
    for bucket in &buckets {
        client.caller.may(Need::Bucket(Right::Write, bucket))?;
        client.caller.may(Need::Bucket(Right::Read, bucket))?;
    }
    let audit_record = format!("{} in database {}", arguments.command(), session.database);
    let connection = session.id;
    Ok(Task::new(Scope::AllKeys, async move {
        client.caller.began(&audit_record);
        let server = client.channel.shared.standalone.clone().filter(|_| buckets.len() > 1);
        let _between_snapshots = match &server {
            Some(server) => Some(server.persistence.moves.read().await),
            None => None,
        };
        let all = Transactions::of(client.node())?;
        if buckets.iter().any(|bucket| all.is_unused(bucket)) {
            all.sync_ring().await?;
        }
        buckets.retain(|bucket| !all.is_unused(bucket));
        let is_transactional = |bucket: &Bytes| client.node().ring.load().buckets.is_transactional(bucket);
        let (transactional, ordinary): (Vec<_>, Vec<_>) = buckets.into_iter().partition(is_transactional);
        let env = &client.node().env;
        let id = env.rng(((env.uptime().as_micros() as u64) << 16) ^ connection, Purpose::Pick).random();
        let mut command = FlushCommand { id, buckets: vec![] };
        let incomplete = |failure| CommandError::Coded(format!("TRYAGAIN some keys are left: {failure}").into());

        // The ordinary buckets come first, so that the logs can say which of them had keys.
        for bucket in ordinary {
            client.bucket = bucket;
            delete_keys(&client, &mut command).await.map_err(incomplete)?;
        }
        command.buckets.extend(transactional.iter().map(|bucket| String::from_utf8_lossy(bucket).into_owned()));
        for bucket in transactional {
            if mutant!(SplitFlushAll) {
                command = FlushCommand { id: command.id ^ 1, buckets: vec![String::from_utf8_lossy(&bucket).into()] };
            }
            client.bucket = bucket;
            flush_shards(&client, &command).await.map_err(incomplete)?;
        }
        Ok(Reply::OK)
    }))
}

async fn flush_shards(client: &Client, command: &FlushCommand) -> Result<(), Failure> {
    let step = if client.node().redis.gate.allows(Feature::Version10) {
        encode_words(StepKind::Flush, Protocol::Resp2, &[msgpack::encode(command).into()])
    } else {
        encode_words(StepKind::Command, Protocol::Resp2, &["flushdb".into()])
    };
    let mut shards = Vec::from_iter(client.shards());
    while !shards.is_empty() {
        let flush = async |shard| (shard, client.submit(shard, step.clone(), Kind::Write, None).await);
        for (shard, result) in join_all(std::mem::take(&mut shards).into_iter().map(flush)).await {
            match result {
                Err(failure) if client.is_resharded(shard, &failure) => {
                    shards.extend(client.children_of(shard).into_iter().flatten());
                }
                result => drop(result?),
            }
        }
    }
    Ok(())
}

/// Deletes each key of an ordinary bucket at most once, so a write that follows the key's deletion survives.
async fn delete_keys(client: &Client, command: &mut FlushCommand) -> Result<(), Failure> {
    let prefix = Bytes::new();
    let mut next = Some(Cursor::START);
    let mut is_recorded = false;
    while let Some(cursor) = next {
        let names;
        (names, next) = retry(|| client.list(&cursor, &prefix, PAGE_KEYS, false)).await?;
        if !names.is_empty() && !is_recorded {
            command.buckets.push(String::from_utf8_lossy(&client.bucket).into());
            record(client, command).await;
            is_recorded = true;
        }
        let keys: Vec<_> = names.iter().map(|name| client.key(Bytes::copy_from_slice(name))).collect();
        let results = join_all(keys.iter().map(|key| retry(|| client.delete(key)))).await;
        results.into_iter().try_for_each(|result| result.map(drop))?;
    }
    Ok(())
}

/// Without this, an archive would take an earlier flush for the last one.
async fn record(client: &Client, command: &FlushCommand) {
    let node = client.node();
    let flush = OrdinaryFlush { command: command.clone(), time_ms: node.env.wall_ms() };
    let data = Bytes::from(serde_json::to_vec(&flush).expect("it has no map"));
    let connection = GatewayConnection::new(node.gateway.clone());
    let set = TreeRequest::Set { path: ORDINARY_FLUSH.into(), data: data.clone(), expected: None };
    let mut result = connection.perform(set, RECORD_TIMEOUT).await;
    if let Err(TreeFailure::NoNode { .. }) = result {
        let create = TreeRequest::Create { path: ORDINARY_FLUSH.into(), data, sequential: false, held: false };
        result = connection.perform(create, RECORD_TIMEOUT).await;
    }
    if let Err(failure) = result {
        log::info!("cannot record the flush of an ordinary database for `restore --before-flush`: {failure}");
    }
}

async fn retry<T, F: Future<Output = Result<T, Failure>>>(attempt: impl Fn() -> F) -> Result<T, Failure> {
    for _ in 1..ATTEMPTS {
        match attempt().await {
            Err(failure) if failure.retryable() => tokio::time::sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
    attempt().await
}
