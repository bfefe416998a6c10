//! Writes one import entry.
//!
//! For JSON, the key is read first, and every value is written with the causal context of that read. Siblings
//! therefore stay siblings, a retry replaces whatever the previous attempt wrote, and a repeated import leaves the same
//! values. A collection replaces the key in one atomic step instead.

use std::time::{Duration, Instant};

use kv_admin::buckets::transactional;
use kv_backup::snapshot::{Stored, read_whole};
use kv_cli_runtime::page_file::{CollectionBuilder, LARGE_BYTES};
use kv_cli_runtime::{is_transient, now_ms, run_blocking};
use kv_client::{BlindWrite, Client, ClientError, Context, Failure};
use kv_core::backoff::Backoff;
use kv_core::bucket::{Conflict, OnSiblings};
use kv_core::collection::patch::whole_bytes;
use kv_core::collection::{AnyContents, PagedCollection};
use kv_core::key::Key;
use kv_core::request::{Change, Condition, Edit, Lifetime, Operation};
use kv_wire::collection::{write_encoded, write_string};
use tokio::time::sleep;

use crate::compare::are_equal;
use crate::entry::{Data, Entry, Value, from_stored};

/// A larger value is not sent whole. A node closes the connection on a request above `limits.message_bytes_max`.
pub const MESSAGE_BYTES_MAX: usize = 128 << 20;
const ATTEMPTS: u32 = 6;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));
/// Overload errors are retried for this long, regardless of `ATTEMPTS`.
const OVERLOADED_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The number of values written.
    Written(u64),
    /// The key already has a value.
    Skipped,
    Expired,
}

#[derive(Clone, Copy, Default)]
pub struct WriteOptions {
    pub skip_existing: bool,
    /// Writes strings as Redis commands, which need a majority but keep exact expiry times and leave no siblings.
    pub uses_commands: bool,
    /// Whether the bucket was empty before the import.
    pub is_new: bool,
    pub is_single_attempt: bool,
}

pub async fn write(client: &Client, entry: &Entry, mut options: WriteOptions) -> Result<Outcome, ClientError> {
    let began = Instant::now();
    let mut attempts = 0;
    loop {
        let error = match replace(client, entry, &mut options).await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        attempts += 1;
        let may_help = match error {
            ClientError::Failure(Failure::Overloaded { .. }) => began.elapsed() < OVERLOADED_MAX,
            // An unknown outcome is safe to retry, because the next attempt replaces it.
            _ => is_transient(&error) && attempts < ATTEMPTS,
        };
        if !may_help || options.is_single_attempt {
            return Err(with_size_advice(error, entry));
        }
        sleep(BACKOFF.delay(attempts - 1)).await;
    }
}

/// Makes one attempt to replace or delete a key's values if `condition` holds, and returns whether it has. Only further
/// siblings are written separately.
pub async fn write_if(client: &Client, entry: &Entry, condition: Condition) -> Result<bool, ClientError> {
    let Entry { key, values, .. } = entry;
    let edit = |change| {
        let edit = Edit { condition: Condition::Always, change, fetch: false, on_siblings: OnSiblings::Newest };
        Operation::Edit { key: key.clone(), edit }
    };
    let Some((Value { data, expires_ms }, newer)) = values.split_last() else {
        return client.admin().write_if(edit(Change::Delete), condition).await;
    };
    let operation = match (data, *expires_ms) {
        (Data::String { bytes, metadata: None }, Some(at_ms)) => {
            write_string(key.clone(), Some(bytes.clone()), Some(at_ms))
        }
        (Data::String { bytes, metadata }, _) => {
            let lifetime = expires_ms.map_or(Lifetime::Unlimited, |at_ms| Lifetime::Ms(at_ms.saturating_sub(now_ms())));
            edit(Change::Put { value: bytes.clone(), metadata: metadata.clone(), lifetime })
        }
        (_, expires_ms) => {
            let write = CollectionWrite { client, key, expires_ms, condition };
            return Ok(Box::pin(write.run(data)).await? != Outcome::Skipped);
        }
    };
    if !client.admin().write_if(operation, condition).await? {
        return Ok(false);
    }
    Box::pin(put_siblings(client, key, newer, &None, BlindWrite::Sibling)).await.map(|_| true)
}

/// `false` also for a collection that is too large to read at once.
pub async fn has_values(client: &Client, entry: &Entry, now_ms: u64) -> Result<bool, ClientError> {
    let current = read_whole(client, &entry.key).await?.map(|values| from_stored(Stored::Values(values)));
    Ok(current.is_some_and(|current| are_equal(&entry.values, &current, now_ms)))
}

/// A node closes the connection on a request that exceeds its limit, without giving the reason.
fn with_size_advice(mut error: ClientError, entry: &Entry) -> ClientError {
    if let ClientError::OutcomeUnknown { reason, .. } = &mut error
        && let [Value { data: Data::Collection(_), .. }] = entry.values[..]
    {
        reason.push_str("; if the node is up, check whether the collection exceeds limits.message_bytes_max");
    }
    error
}

/// The rare cases are boxed, because each write copies this future several times.
async fn replace(client: &Client, entry: &Entry, options: &mut WriteOptions) -> Result<Outcome, ClientError> {
    let Entry { key, values, .. } = entry;
    let skip_existing = options.skip_existing;
    let (data, expires_ms) = match &values[..] {
        [] => {
            return Box::pin(client.admin().write_string(key.clone(), None, None)).await.map(|()| Outcome::Written(0));
        }
        [Value { data, expires_ms }] => (data, *expires_ms),
        _ => return Box::pin(replace_siblings(client, entry, &mut options.skip_existing)).await,
    };
    let is_transactional = || transactional(client, &key.bucket).is_some();
    match data {
        Data::String { bytes, .. } if options.uses_commands && !skip_existing => {
            if expires_ms.is_none() && (options.is_new || is_transactional()) {
                client.put(&key.name, bytes.clone()).bucket(&key.bucket).blind(BlindWrite::Supersede).await?;
            } else {
                Box::pin(client.admin().write_string(key.clone(), Some(bytes.clone()), expires_ms)).await?;
            }
            Ok(Outcome::Written(1))
        }
        Data::String { bytes, metadata } if skip_existing => {
            let put = client.put_if_absent(&key.name, bytes.clone()).bucket(&key.bucket).metadata(metadata.clone());
            let was_absent = match expires_ms.map(|at_ms| (at_ms, at_ms.saturating_sub(now_ms()))) {
                None => put.await?,
                Some((_, 0)) => return Ok(Outcome::Expired),
                Some((at_ms, _)) if options.uses_commands && metadata.is_none() => {
                    Box::pin(client.admin().create_string(key.clone(), bytes.clone(), at_ms)).await?
                }
                Some((_, left_ms)) => put.ttl(Duration::from_millis(left_ms)).await?,
            };
            Ok(if was_absent { Outcome::Written(1) } else { Outcome::Skipped })
        }
        Data::String { .. } => Box::pin(replace_siblings(client, entry, &mut options.skip_existing)).await,
        _ if expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms()) => Ok(Outcome::Expired),
        Data::Collection(contents) if contents.is_vacant(now_ms()) => Ok(Outcome::Expired),
        _ => {
            let condition = if skip_existing { Condition::Absent } else { Condition::Always };
            CollectionWrite { client, key, expires_ms, condition }.run(data).await
        }
    }
}

struct CollectionWrite<'a> {
    client: &'a Client,
    key: &'a Key,
    expires_ms: Option<u64>,
    condition: Condition,
}

impl CollectionWrite<'_> {
    async fn run(&self, data: &Data) -> Result<Outcome, ClientError> {
        let is_transactional = || transactional(self.client, &self.key.bucket).is_some();
        match data {
            Data::String { .. } => Err(invalid("a string is not a collection")),
            Data::Collection(contents) if data.bytes() <= LARGE_BYTES || !is_transactional() => {
                self.whole(contents).await
            }
            Data::Collection(contents) => {
                let contents = contents.clone();
                let built = run_blocking(|| CollectionBuilder::default().add(contents)).await.map_err(invalid)?;
                Box::pin(self.large(&built.map_err(invalid)?)).await
            }
            Data::Large(collection) => Box::pin(self.large(collection)).await,
        }
    }

    async fn whole(&self, contents: &AnyContents) -> Result<Outcome, ClientError> {
        let put = self.client.put_typed(&self.key.name, contents).bucket(&self.key.bucket).expires_ms(self.expires_ms);
        let was_written = match &self.condition {
            Condition::Always => put.await?,
            Condition::Absent => put.if_absent().await?,
            condition => {
                let operation = write_encoded(self.key.clone(), contents.encode(), self.expires_ms, true);
                self.client.admin().write_if(operation, condition.clone()).await?
            }
        };
        Ok(if was_written { Outcome::Written(1) } else { Outcome::Skipped })
    }

    /// Segments need a transactional bucket and the admin permission.
    async fn large(&self, collection: &PagedCollection) -> Result<Outcome, ClientError> {
        let fits_message = whole_bytes(&collection.root) <= MESSAGE_BYTES_MAX;
        if transactional(self.client, &self.key.bucket).is_some() {
            match self.in_segments(collection).await {
                Err(error) if error.is_denied() && fits_message => {}
                Err(ClientError::Failure(Failure::BadContext(_))) => return Ok(Outcome::Skipped),
                result => return result,
            }
        } else if !fits_message {
            return Err(invalid("it is too large for an ordinary bucket; it needs a transactional one"));
        }
        self.whole(&collection.open().and_then(|opened| AnyContents::of(&opened, 0)).map_err(invalid)?).await
    }

    async fn in_segments(&self, collection: &PagedCollection) -> Result<Outcome, ClientError> {
        let CollectionWrite { client, key, .. } = *self;
        let before = client.get(&key.name).bucket(&key.bucket).without_elements().await?;
        let exists = !before.values.is_empty();
        let since = match &self.condition {
            Condition::Absent if exists => return Ok(Outcome::Skipped),
            Condition::Unchanged { since } => since.clone(),
            _ => None,
        };
        let replaces = exists || since.is_some();
        let mut last = None;
        for segment in collection.segments(self.expires_ms, replaces, since).map_err(invalid)? {
            last = Some(client.merge(key.clone(), segment.map_err(invalid)?, None).await?);
        }
        match last {
            // Another client has created the key meanwhile.
            Some(written) if written.siblings > 1 && self.condition == Condition::Absent => Ok(Outcome::Skipped),
            _ => Ok(Outcome::Written(1)),
        }
    }
}

fn invalid(reason: impl ToString) -> ClientError {
    Failure::Invalid(reason.to_string()).into()
}

async fn replace_siblings(client: &Client, entry: &Entry, skip_existing: &mut bool) -> Result<Outcome, ClientError> {
    let Entry { key, values, .. } = entry;
    let held = client.get(&key.name).bucket(&key.bucket).without_elements().await?;
    if *skip_existing && !held.values.is_empty() {
        return Ok(Outcome::Skipped);
    }
    let transactional = transactional(client, &key.bucket);
    if values.len() > 1 && transactional.as_ref().is_some_and(|bucket| bucket.conflict != Conflict::Lww) {
        let reason = "a transactional bucket cannot store siblings; keep one value, or set conflict=lww for the newest";
        return Err(Failure::Invalid(reason.into()).into());
    }
    let context = held.context.filter(|_| transactional.is_none());
    // A retry may find the values of this attempt and must not skip them.
    *skip_existing = false;
    // Without a context, a single value overwrites and several values become siblings.
    let blind = if values.len() > 1 { BlindWrite::Sibling } else { BlindWrite::Supersede };
    let written = put_siblings(client, key, values, &context, blind).await?;
    Ok(if written > 0 { Outcome::Written(written) } else { Outcome::Expired })
}

/// Returns how many have not expired.
async fn put_siblings(
    client: &Client,
    key: &Key,
    values: &[Value],
    context: &Option<Context>,
    blind: BlindWrite,
) -> Result<u64, ClientError> {
    let mut written = 0;
    // Write the oldest value first to preserve the order.
    for Value { data, expires_ms } in values.iter().rev() {
        let Data::String { bytes, metadata } = data else { continue };
        let mut put = client.put(&key.name, bytes.clone()).bucket(&key.bucket);
        put = put.metadata(metadata.clone()).context(context).blind(blind);
        if let Some(expires_ms) = expires_ms {
            match expires_ms.checked_sub(now_ms()).filter(|left| *left > 0) {
                Some(left) => put = put.ttl(Duration::from_millis(left)),
                None => continue,
            }
        }
        put.await?;
        written += 1;
    }
    Ok(written)
}
