//! Writes one import entry.
//!
//! The key is read first, and every value of the entry is written with the causal context of that read. Siblings
//! therefore stay siblings, a retry replaces whatever the previous attempt wrote, and a repeated import leaves the same
//! values. A collection replaces the key in one atomic step instead.

use std::time::{Duration, Instant};

use kv_client::{BlindWrite, Client, ClientError, Failure};
use kv_core::bucket::Conflict;
use tokio::time::sleep;

use super::entry::{Data, Entry, Value, now_ms};
use crate::groups::transactional;

const ATTEMPTS: u32 = 6;
/// Delay before the first retry. It doubles with each attempt.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3);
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

pub async fn write(client: &Client, entry: &Entry, mut skip_existing: bool) -> Result<Outcome, ClientError> {
    let (began, mut attempts, mut pause) = (Instant::now(), 0, RETRY_DELAY);
    loop {
        let error = match replace(client, entry, &mut skip_existing).await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        attempts += 1;
        let may_help = match error {
            ClientError::Failure(Failure::Overloaded { .. }) => began.elapsed() < OVERLOADED_MAX,
            // An unknown outcome is safe to retry, because the next attempt replaces it.
            _ => (error.retryable() || error.outcome_unknown()) && attempts < ATTEMPTS,
        };
        if !may_help {
            return Err(with_size_advice(error, entry));
        }
        sleep(pause).await;
        pause = (2 * pause).min(RETRY_DELAY_MAX);
    }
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

async fn replace(client: &Client, entry: &Entry, skip_existing: &mut bool) -> Result<Outcome, ClientError> {
    let Entry { key, values, .. } = entry;
    if let [Value { data: Data::Collection(contents), expires_ms }] = &values[..] {
        if expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms()) || contents.is_vacant(now_ms()) {
            return Ok(Outcome::Expired);
        }
        let put = client.put_typed(&key.name, contents).bucket(&key.bucket).expires_ms(*expires_ms);
        let put = if *skip_existing { put.if_absent() } else { put };
        return Ok(if put.await? { Outcome::Written(1) } else { Outcome::Skipped });
    }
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
    let mut written = 0;
    // Write the oldest value first to preserve the order.
    for Value { data, expires_ms } in values.iter().rev() {
        let Data::String { bytes, metadata } = data else { continue };
        let mut put = client.put(&key.name, bytes.clone()).bucket(&key.bucket);
        put = put.metadata(metadata.clone()).context(&context).blind(blind);
        if let Some(expires_ms) = expires_ms {
            match expires_ms.checked_sub(now_ms()).filter(|left| *left > 0) {
                Some(left) => put = put.ttl(Duration::from_millis(left)),
                None => continue,
            }
        }
        put.await?;
        written += 1;
    }
    Ok(if written > 0 { Outcome::Written(written) } else { Outcome::Expired })
}
