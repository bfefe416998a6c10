//! All keys: `SCAN KEYS RANDOMKEY DBSIZE FLUSHDB FLUSHALL`.
//!
//! A scan gives each key that lives throughout, and each once, also while nodes die or change places. What is written or deleted
//! meanwhile may come or not. Cursors are good on any node, and for ever: one that another node gave may take a moment, and if the key at
//! which it stands was deleted long ago, keys near it come twice.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use rand::Rng;
use rand::seq::IndexedRandom;
use tokio::sync::oneshot;

use super::{Command, Kind};
use crate::api::resp::arguments::Arguments;
use crate::api::resp::glob;
use crate::api::resp::positions::{Place, Positions};
use crate::api::resp::protocol::Reply;
use crate::api::resp::refusal::Refusal;
use crate::api::resp::session::{Session, bucket_of};
use crate::api::resp::step::{Begun, Step};
use crate::core::access::{Need, Right};
use crate::core::id::{Epoch, Partition};
use crate::core::key::Key;
use crate::core::listing::{Cursor, PAGE_KEYS_MAX};
use crate::core::request::{Answer, Failure, Operation, Options, Request};
use crate::node::NodeHandle;
use crate::node::access::Caller;
use crate::node::coordinator::messages::Answers;
use crate::node::env::{Purpose, now};
use crate::node::lister::messages::Counted;
use crate::wire::list::{ListPage, ListRequest, Listed};

/// Keys that are asked for at once, even if fewer are wanted: most partitions then come whole.
const PAGE_KEYS_MIN: u32 = 100;
/// Partitions that one call looks at, so that it ends soon where there are few keys.
const PAGES_MAX: usize = 64;
/// Keys that are deleted at once.
const DELETES: u32 = 256;
/// How often a page is tried again that could not all be deleted, and how long after.
const ATTEMPTS: u32 = 50;
const PAUSE: Duration = Duration::from_millis(100);

pub const COMMANDS: &[Command] = &[
    Command::own("scan", -2, Kind::Read, "cursor [MATCH pattern] [COUNT count] [TYPE type]", scan)
        .note("each key once, also while nodes die or change places"),
    Command::own("keys", 2, Kind::Read, "pattern", keys).note("takes its time: `SCAN` keeps nobody waiting"),
    Command::own("randomkey", 1, Kind::Read, "", random),
    Command::own("dbsize", 1, Kind::Read, "", dbsize)
        .note("as one owner of each key has it: what is on its way there, or has just expired, may differ"),
    Command::own("flushdb", -1, Kind::Write, "[ASYNC | SYNC]", flush)
        .note("key by key: what is written meanwhile may stay"),
    Command::own("flushall", -1, Kind::Write, "[ASYNC | SYNC]", flush).note("all databases; other buckets stay"),
];

fn scan(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let place = Place(arguments.number().map_err(|_| Refusal::Other("invalid cursor".into()))?);
    let (mut pattern, mut count, mut is_wanted) = (Bytes::from_static(b"*"), 10, true);
    while let Some(option) = arguments.option() {
        match option.as_str() {
            "MATCH" => pattern = arguments.bytes()?,
            "COUNT" => count = arguments.number::<u32>()?,
            "TYPE" => is_wanted = arguments.bytes()?.eq_ignore_ascii_case(b"string"),
            _ => return Err(Refusal::Syntax),
        }
    }
    if count == 0 {
        return Err(Refusal::Syntax);
    }
    if u32::from(place.partition().0) >= session.node.ring.load().ring.partitions() {
        return Err(Refusal::Other("invalid cursor: no node of this cluster has given it; begin with SCAN 0".into()));
    }
    let (database, shared) = (Database::of(session), session.shared.clone());
    Ok(Step::run(async move {
        let positions = &shared.positions;
        let prefix = pattern.slice_ref(glob::prefix(&pattern));
        let is_match = |name: &Bytes| is_wanted && glob::matches(&pattern, name);
        let found = match positions.cursor(place) {
            Some(cursor) => Ok(cursor),
            None => find(&database, positions, place, &prefix).await,
        };
        let (mut next, mut names, mut seen) = match found {
            Ok(cursor) => (Some(cursor), vec![], 0),
            Err(failure) => return failure.into(),
        };
        for _ in 0..PAGES_MAX {
            let Some(cursor) = next else { break };
            let page_size = count.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX);
            let (keys, after) = match database.page(cursor, prefix.clone(), page_size, false).await {
                Ok(page) => page,
                Err(failure) => return failure.into(),
            };
            (next, seen) = (after, seen + keys.len());
            names.extend(keys.into_iter().filter(is_match).map(Reply::Bulk));
            if seen >= count as usize {
                break;
            }
        }
        Reply::Array(vec![Reply::text(positions.leave(next.as_ref()).0.to_string()), Reply::Array(names)])
    }))
}

/// Looks for the name that a place within a partition stands for: first from where a scan stood here last, since one that takes the nodes by turns is
/// never far from there. If nobody remembers the name, the partition begins again: keys may come twice then, and none is left out.
async fn find(database: &Database, positions: &Positions, place: Place, prefix: &Bytes) -> Result<Cursor, Failure> {
    let start = Cursor { partition: place.partition(), after: None };
    let last = positions.last(place.partition()).map(|name| Cursor { after: Some(name), ..start.clone() });
    for from in last.into_iter().chain([start.clone()]) {
        let mut next = Some(from);
        while let Some(cursor) = next.filter(|next| next.partition == start.partition) {
            let (names, after) = database.page(cursor, prefix.clone(), PAGE_KEYS_MAX, true).await?;
            if let Some(name) = names.into_iter().find(|name| place.is_after(name)) {
                let found = Cursor { after: Some(name), ..start };
                positions.leave(Some(&found));
                return Ok(found);
            }
            next = after;
        }
    }
    Ok(start)
}

/// One database, as a caller sees it.
#[derive(Clone)]
struct Database {
    node: NodeHandle,
    caller: Caller,
    bucket: Bytes,
    /// Whose Coordinator is asked.
    arbiter: usize,
}

impl Database {
    fn of(session: &Session) -> Database {
        let arbiter = session.id as usize % session.node.coordinators.len();
        Database { node: session.node.clone(), caller: session.caller.clone(), bucket: session.bucket.clone(), arbiter }
    }

    /// Some keys, with those that were `deleted` or without, and where to go on.
    async fn page(
        &self,
        cursor: Cursor,
        prefix: Bytes,
        keys_max: u32,
        deleted: bool,
    ) -> Result<(Vec<Bytes>, Option<Cursor>), Failure> {
        let (keys, next) = self.list(cursor, prefix, keys_max, deleted, false).await?;
        Ok((keys.into_iter().map(|key| key.name).collect(), next))
    }

    /// The same, with what was read of each if `values` are wanted.
    async fn list(
        &self,
        cursor: Cursor,
        prefix: Bytes,
        keys_max: u32,
        deleted: bool,
        values: bool,
    ) -> Result<(Vec<Listed>, Option<Cursor>), Failure> {
        let node = &self.node;
        let request =
            ListRequest { bucket: self.bucket.clone(), prefix, cursor: Some(cursor.encode()), keys_max, values };
        let deadline = now() + Duration::from_millis(node.config.node.timing.request_timeout_ms);
        let ListPage { keys, next, partitions, .. } = node.list(&self.caller, request, deleted, deadline).await?;
        let next = next.map(|next| Cursor::decode(&next, partitions)).transpose();
        let next = next.map_err(|bad| Failure::Invalid(bad.to_string()))?;
        Ok((keys, next))
    }

    /// Deletes what was read of these keys, all at once. This node may lack some of it: without a context that would stay.
    async fn delete(&self, keys: Vec<Listed>) -> Result<(), Failure> {
        let (mut calls, mut deleted) = (vec![], vec![]);
        for Listed { name, context, .. } in keys {
            let key = Key { bucket: self.bucket.clone(), name };
            let request = Request { operation: Operation::Delete { key, context }, options: Options::default() };
            let (told, done) = oneshot::channel();
            calls.push(self.node.admit(&self.caller, 0, request, Arc::new(Deleted(Mutex::new(Some(told)))))?);
            deleted.push(done);
        }
        self.node.hand_over(self.arbiter, calls);
        let mut result = Ok(());
        for done in deleted {
            result = result.and(done.await.unwrap_or(Err(Failure::ShuttingDown)).map(drop));
        }
        result
    }

    /// Deletes all its keys, a page at a time.
    async fn flush(&self) -> Result<(), Failure> {
        let (mut next, mut attempts) = (Some(Cursor::START), ATTEMPTS);
        while let Some(cursor) = next.clone() {
            let page = async {
                let (keys, after) = self.list(cursor, Bytes::new(), DELETES, false, true).await?;
                self.delete(keys).await.map(|()| after)
            };
            match page.await {
                Ok(after) => (next, attempts) = (after, ATTEMPTS),
                Err(failure) if attempts == 0 || !failure.retryable() && !failure.outcome_unknown() => {
                    return Err(failure);
                }
                Err(_) => {
                    attempts -= 1;
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
        Ok(())
    }
}

/// Whoever waits for a delete.
struct Deleted(Mutex<Option<oneshot::Sender<Result<Answer, Failure>>>>);

impl Answers for Deleted {
    fn answer(&self, _: u64, _: Epoch, result: Result<Answer, Failure>) {
        if let Some(waiting) = self.0.lock().unwrap_or_else(PoisonError::into_inner).take() {
            // The connection may have gone.
            let _ = waiting.send(result);
        }
    }
}

fn keys(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let (database, pattern) = (Database::of(session), arguments.bytes()?);
    Ok(Step::run(async move {
        let (mut next, mut names, mut bytes) = (Some(Cursor::START), vec![], 0);
        let (prefix, bytes_max) =
            (pattern.slice_ref(glob::prefix(&pattern)), database.node.config.node.limits.message_bytes_max);
        while let Some(cursor) = next {
            match database.page(cursor, prefix.clone(), PAGE_KEYS_MAX, false).await {
                Ok((page, after)) => {
                    let found = page.into_iter().filter(|name| glob::matches(&pattern, name));
                    names.extend(found.inspect(|name| bytes += size_of::<Reply>() + name.len()).map(Reply::Bulk));
                    next = after;
                }
                Err(failure) => return failure.into(),
            }
            if bytes > bytes_max as usize {
                let reason = "more keys than fit into an answer (limits.message_bytes_max): SCAN gives them bit by bit";
                return Refusal::Other(reason.into()).into();
            }
        }
        Reply::Array(names)
    }))
}

fn random(_: &mut Arguments, session: &mut Session) -> Begun {
    let (database, partitions) = (Database::of(session), session.node.ring.load().ring.partitions());
    let mut rng = session.node.env.rng(session.wall_ms() << 16 ^ session.id, Purpose::Pick);
    Ok(Step::run(async move {
        let start = Partition(rng.random_range(0..partitions) as u16);
        // From there to the end, then from the beginning.
        for from in [Cursor { partition: start, after: None }, Cursor::START] {
            let mut next = Some(from);
            while let Some(cursor) = next {
                match database.page(cursor, Bytes::new(), PAGE_KEYS_MIN, false).await {
                    Ok((names, after)) => match names.choose(&mut rng) {
                        Some(name) => return Reply::Bulk(name.clone()),
                        None => next = after,
                    },
                    Err(failure) => return failure.into(),
                }
            }
        }
        Reply::Null
    }))
}

fn dbsize(_: &mut Arguments, session: &mut Session) -> Begun {
    let database = Database::of(session);
    Ok(Step::run(async move {
        let deadline = now() + Duration::from_millis(database.node.config.node.timing.request_timeout_ms);
        let Counted { keys, unknown } =
            match database.node.count(&database.caller, database.bucket.clone(), deadline).await {
                Ok(counted) => counted,
                Err(failure) => return failure.into(),
            };
        let mut count = keys as usize;
        // Where nobody has counted yet, the keys are listed.
        for partition in unknown {
            let mut next = Some(Cursor { partition, after: None });
            while let Some(cursor) = next.filter(|next| next.partition == partition) {
                match database.page(cursor, Bytes::new(), PAGE_KEYS_MAX, false).await {
                    Ok((keys, after)) => (next, count) = (after, count + keys.len()),
                    Err(failure) => return failure.into(),
                }
            }
        }
        Reply::count(count)
    }))
}

/// `FLUSHDB`, or `FLUSHALL` for every database.
fn flush(arguments: &mut Arguments, session: &mut Session) -> Begun {
    if !matches!(arguments.option().as_deref(), None | Some("ASYNC" | "SYNC")) {
        return Err(Refusal::Syntax);
    }
    arguments.end()?;
    let buckets = match arguments.command() {
        "flushdb" => vec![session.bucket.clone()],
        _ => (0..session.node.config.node.resp.databases).map(bucket_of).collect(),
    };
    for bucket in &buckets {
        [Right::Write, Right::Read]
            .into_iter()
            .try_for_each(|right| session.caller.may(Need::Bucket(right, bucket)))?;
    }
    session.caller.began(&format!("{} in database {}", arguments.command(), session.database));
    let database = Database::of(session);
    Ok(Step::run(async move {
        for bucket in buckets {
            let database = Database { bucket, ..database.clone() };
            if let Err(failure) = database.flush().await {
                return Reply::Error(format!("TRYAGAIN some keys are left: {failure}").into());
            }
        }
        Reply::OK
    }))
}
