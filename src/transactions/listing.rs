//! Merges the listings of a bucket's shards. All have the same order, so a cursor does not depend on their number.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use kv_core::listing::Cursor;
use kv_core::mutant;
use kv_core::request::Failure;
use kv_core::sort::ColdSort;
use kv_node::runtime::env::Moment;
use kv_wire::list::{ListPage, ListRequest, Listed};

use crate::group::Group;
use crate::state::native::{NativeStep, PAGE_BYTES_MAX};

/// Bounds the memory of the pages that have not been merged.
const REQUESTS_MAX: usize = 32;
const SHARD_KEYS_MIN: u32 = 32;

/// Fails unless every shard answers.
pub async fn list(mut groups: Vec<Arc<Group>>, request: ListRequest, deadline: Moment) -> Result<ListPage, Failure> {
    loop {
        match merge(groups.clone(), request.clone(), deadline).await {
            Err(failure) if let Some(successors) = groups[0].successors(&failure) => groups = successors,
            result => return result,
        }
    }
}

async fn merge(mut groups: Vec<Arc<Group>>, request: ListRequest, deadline: Moment) -> Result<ListPage, Failure> {
    if groups.len() > 1 && mutant!(ListingSkipsShard) {
        groups.pop();
    }
    let partitions = groups[0].settings.partitions;
    let decode = |cursor| Cursor::decode(&cursor, partitions).map_err(|bad| Failure::Invalid(bad.to_string()));
    let partition = request.cursor.clone().map_or(Ok(Cursor::START), decode)?.partition;
    let keys_max = request.keys_max.max(1);
    let share = (keys_max / groups.len() as u32).saturating_mul(2).max(SHARD_KEYS_MIN).min(keys_max);
    let step = NativeStep::List(ListRequest { keys_max: share, ..request });
    let requests = Vec::from_iter(groups.iter().map(|group| group.run_step::<ListPage>(&step, Some(deadline))));
    let mut pages = stream::iter(requests).buffer_unordered(REQUESTS_MAX);
    let mut keys: Vec<Listed> = vec![];
    let mut next: Option<Cursor> = None;
    while let Some(page) = pages.next().await.transpose()? {
        keys.extend(page.keys);
        keys.cold_sort_by(|left, right| left.name.cmp(&right.name));
        // The merged page ends where the first shard has stopped, or where it is full.
        let when_full = last_fitting(&keys, keys_max).map(|last| Cursor { partition, after: Some(last.name.clone()) });
        let ends = [next, page.next.map(decode).transpose()?, when_full];
        next = ends.into_iter().flatten().min_by_key(|end| (end.partition, end.after.clone()));
        if let Some(last) = next.as_ref().and_then(|next| next.after.as_ref()) {
            keys.retain(|key| key.name <= last);
        }
    }
    let partitions_done = next.as_ref().map_or(partitions, |next| next.partition.0.into());
    Ok(ListPage { keys, next: next.map(|next| next.encode()), partitions_done, partitions })
}

/// The key with which a page reaches one of its limits.
fn last_fitting(keys: &[Listed], keys_max: u32) -> Option<&Listed> {
    let mut bytes = 0;
    let by_size = keys.iter().take(keys_max as usize).find(|key| {
        bytes += size_of::<Listed>() + key.name.len() + key.values.iter().map(|value| value.bytes.len()).sum::<usize>();
        bytes >= PAGE_BYTES_MAX
    });
    by_size.or(keys.get(keys_max as usize - 1))
}
