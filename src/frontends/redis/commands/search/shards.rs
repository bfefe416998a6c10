//! Runs a query in all shards of a bucket, and combines their parts on the client's node. See [`kv_search::Phase`].

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kv_core::request::Kind;
use kv_core::shard::Shard;
use kv_core::{allowance, msgpack};
use kv_node::runtime::workers::time_limit;
use kv_search::{Error, Found, Matches, Meter, Phase, Position, Request, Row};
use kv_transactions::indexes;
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

use super::parts::{self, Part, coded, no_index};
use crate::error::{CommandError, CommandResult};
use crate::store::{Budget, Client, unexpected_answer};

/// Writes can change the rows of a page between its ranking and its loading. The last attempt does both at once.
const DEFERRED_ATTEMPTS: usize = 2;
/// What a streaming cursor fetches at a time, from all shards together.
const BATCH_BYTES: usize = 2 << 20;

/// The same as in each shard.
pub fn rows_bytes_max(client: &Client) -> usize {
    client.node().config.node.limits.message_bytes_max as usize / 8
}

/// Folds the parts of all shards. `words` start with the command and the index.
pub async fn gather<T>(
    client: &Client,
    command: &str,
    words: &[Bytes],
    mut add: impl AsyncFnMut(Option<T>, Shard, Part) -> CommandResult<T>,
) -> CommandResult<T> {
    'attempts: for is_repeated in [false, true] {
        if is_repeated {
            indexes::synchronize(&parts::groups(client)?).await?;
        }
        let ask = async |shard| (shard, parts::ask(client, shard, Kind::Read, words).await);
        let mut responses = stream::iter(client.shards()).map(ask).buffered(client.concurrency());
        let mut first_fingerprint = None;
        let mut merged = None;
        while let Some((shard, response)) = responses.next().await {
            let (fingerprint, part) = response?.unzip();
            if *first_fingerprint.get_or_insert(fingerprint) != fingerprint {
                continue 'attempts;
            }
            if let Some(part) = part {
                merged = Some(add(merged, shard, part.map_err(coded)?).await?);
            }
        }
        return merged.ok_or_else(|| no_index(command, &words[1]));
    }
    Err(coded("TRYAGAIN another client is changing the index".into()))
}

/// The rows of a query, and the shards in which its cursor has more.
pub struct Outcome {
    pub matches: Matches,
    pub positions: Vec<(Shard, Position)>,
}

pub struct Query<'a> {
    pub client: &'a Client,
    pub command: &'a str,
    /// They start with the command and the index.
    pub words: &'a [Bytes],
    pub request: Arc<Request>,
    pub budget: Budget,
}

impl Query<'_> {
    pub async fn run(&self) -> CommandResult<Outcome> {
        let _permit = self.permit().await?;
        self.client.read_in_same_shards(async || self.run_once().await).await
    }

    async fn run_once(&self) -> CommandResult<Outcome> {
        if self.request.has_streaming_cursor() {
            let (found, positions) = self.ask_all(self.batch(None)).await?;
            return Ok(Outcome { matches: self.finish(found).await?, positions });
        }
        let matches = match self.client.is_sharded() {
            true => self.rank_and_load().await?,
            false => self.ask_all(Phase::Whole).await?.0.matches,
        };
        Ok(Outcome { matches, positions: vec![] })
    }

    /// The next rows of a cursor in one shard, and the position after them.
    pub async fn next_batch(&self, shard: Shard, after: Position) -> CommandResult<(Vec<Row>, Option<Position>)> {
        let words = self.with_phase(&self.batch(Some(after)));
        let response = match parts::ask(self.client, shard, Kind::Read, &words).await {
            Err(CommandError::Store(failure)) if self.client.is_resharded(shard, &failure) => {
                return Err(CommandError::other(
                    "the bucket has new shards, so the cursor has ended; run its query again",
                ));
            }
            response => response?,
        };
        let (_, part) = response.ok_or_else(|| no_index(self.command, &self.words[1]))?;
        let Part::Found(found) = part.map_err(coded)? else { return Err(unexpected_answer().into()) };
        let next = found.next;
        Ok((self.finish(*found).await?.rows, next))
    }

    fn batch(&self, after: Option<Position>) -> Phase {
        let bytes = BATCH_BYTES.min(rows_bytes_max(self.client) / 4) / self.client.shards().count();
        Phase::Batch { bytes, after }
    }

    async fn permit(&self) -> CommandResult<Option<SemaphorePermit<'_>>> {
        if !self.request.is_aggregation() {
            return Ok(None);
        }
        let patience = self.request.time_max(self.client.node().config.node.timing.command_time_max());
        match timeout(patience, self.client.channel.shared.aggregations.acquire()).await {
            Ok(permit) => Ok(permit.ok()),
            Err(_) => Err(coded("TRYAGAIN the node is busy with other aggregations".into())),
        }
    }

    async fn rank_and_load(&self) -> CommandResult<Matches> {
        let mut attempts = 0;
        loop {
            let (found, _) = self.ask_all(Phase::Part { may_defer: attempts < DEFERRED_ATTEMPTS }).await?;
            let is_deferred = found.is_deferred;
            let page = self.finish(found).await?;
            if !is_deferred || page.rows.is_empty() {
                return Ok(page);
            }
            let names = page.rows.iter().map(|row| row.name.clone()).collect();
            let (loaded, _) = self.ask_all(Phase::Load(names)).await?;
            let complete = self.compute(loaded.bytes(), move |request, bytes_max, meter| {
                request.complete(page, loaded, bytes_max, meter)
            });
            if let Some(page) = complete.await? {
                return Ok(page);
            }
            attempts += 1;
        }
    }

    fn with_phase(&self, phase: &Phase) -> Vec<Bytes> {
        let header = [parts::PHASE.into(), self.words[1].clone(), msgpack::encode(phase).into(), self.words[0].clone()];
        [&header, &self.words[2..]].concat()
    }

    async fn ask_all(&self, phase: Phase) -> CommandResult<(Found, Vec<(Shard, Position)>)> {
        let words = self.with_phase(&phase);
        let add = async |merged: Option<(Found, Vec<_>)>, shard, part| {
            let Part::Found(more) = part else { return Err(unexpected_answer().into()) };
            let more = *more;
            let position = more.next.map(|position| (shard, position));
            let Some((all, mut positions)) = merged else { return Ok((more, Vec::from_iter(position))) };
            positions.extend(position);
            let cost = all.bytes() + more.bytes();
            let merge = self.compute(cost, move |request, bytes_max, meter| request.merge(all, more, bytes_max, meter));
            Ok((merge.await?, positions))
        };
        gather(self.client, self.command, &words, add).await
    }

    async fn finish(&self, found: Found) -> CommandResult<Matches> {
        self.compute(found.bytes(), move |request, bytes_max, meter| request.finish(found, bytes_max, meter)).await
    }

    /// Runs `work` on rows of this many `bytes`, off the event loop if it may be long.
    async fn compute<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce(&Request, usize, Meter) -> kv_search::Result<T> + Send + 'static,
    ) -> CommandResult<T> {
        let request = self.request.clone();
        let bytes_max = rows_bytes_max(self.client);
        let workers = self.client.workers();
        if !request.is_aggregation() {
            return Ok(workers.compute(bytes, move || work(&request, bytes_max, &mut |_| Ok(()))).await?);
        }
        let budget = self.budget.clone();
        let timing = &self.client.node().config.node.timing;
        // The steps get only what the shards have left of the command's time.
        let time_max = request.time_max(timing.command_time_max()).min(budget.elapsed() + timing.request_timeout());
        let run = move || {
            let limit = time_limit(time_max.saturating_sub(budget.elapsed()));
            let result = budget.run(|| work(&request, bytes_max, &mut |units| Ok(allowance::spend(units)?)));
            if limit.is_exceeded() {
                return Err(Error::TimedOut(time_max.as_millis() as u64).into());
            }
            Ok::<_, CommandError>(result??)
        };
        workers.compute(usize::MAX, run).await
    }
}
