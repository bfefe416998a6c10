//! Deletes the old part of an archive. Each deletion needs positive evidence, so a shard's newest chain always stays.

use futures_util::future::try_join_all;
use kv_backup::codec::Codec;
use kv_backup::place::Place;
use kv_backup::store::PARTIAL;
use kv_cli_runtime::CliError;

use crate::era::Era;
use crate::format::{CATALOG, CHAIN, END, FileName, METADATA};
use crate::index::BadFiles;

const CONCURRENT_DELETES: usize = 16;

/// Keeps all that the times from `horizon_ms` on need. Returns the number of deleted chains.
pub async fn prune(place: &Place, codec: &Codec, horizon_ms: u64) -> Result<usize, CliError> {
    let mut pruned = 0;
    let mut is_replaced = false;
    for era in Era::list(place, codec, &BadFiles::new()).await?.iter().rev() {
        if is_replaced {
            pruned += delete_era(era).await?;
            continue;
        }
        pruned += prune_era(era, horizon_ms).await?;
        // The times of the earlier eras say nothing about their age. Neither do those before a jump of the clock.
        let window = era.index.window();
        let steady_ms = era.shown.periods().last().map_or(u64::MAX, |period| period.start);
        is_replaced = window.periods().first().is_some_and(|first| first.start.max(steady_ms) <= horizon_ms);
    }
    Ok(pruned)
}

async fn delete_era(Era { root, index, .. }: &Era) -> Result<usize, CliError> {
    for name in index.chains.iter().map(|chain| &chain.name).chain(index.unusable.iter().map(|(name, _)| name)) {
        delete_chain(&root.place.child(name)).await?;
    }
    delete_chain(&root.place).await?;
    Ok(index.chains.len())
}

async fn prune_era(Era { root, index, .. }: &Era, horizon_ms: u64) -> Result<usize, CliError> {
    let Some((_, newest)) = index.catalogs.last_key_value() else { return Ok(0) };
    let mut pruned = 0;
    for chain in &index.chains {
        let bucket = &chain.manifest.shard.bucket;
        let is_replaced = index.window_of(bucket).latest() >= Some(chain.end_ms);
        let is_dropped = newest.transactional_buckets().all(|other| other != bucket);
        if chain.end_ms <= horizon_ms && (is_replaced || is_dropped) {
            delete_chain(&root.place.child(&chain.name)).await?;
            pruned += 1;
        }
    }
    // A chain that is still being written has newer files.
    for (name, _) in index.unusable.iter().filter(|(_, modified_ms)| (1..horizon_ms).contains(modified_ms)) {
        delete_chain(&root.place.child(name)).await?;
    }

    let Some((needed_ms, _)) = index.catalogs.range(..=horizon_ms).next_back() else { return Ok(pruned) };
    let files = root.place.list().await?.files;
    // In this order, and from the oldest, an interruption leaves nothing that looks like damage.
    for kind in [CATALOG, METADATA] {
        for name in files.keys() {
            if FileName::parse(name).is_some_and(|file| file.kind == kind && file.numbers[0] < *needed_ms) {
                root.place.delete(name).await?;
            }
        }
    }
    Ok(pruned)
}

/// Deletes only the archive's own files.
pub async fn delete_chain(directory: &Place) -> Result<(), CliError> {
    let files = directory.list().await?.files;
    // Without its confirmations and its manifest, what an interruption leaves counts as unfinished, not as damaged.
    let stage_of = |name: &str| {
        let name = name.strip_suffix(PARTIAL).and_then(|name| name.strip_suffix('.')).unwrap_or(name);
        FileName::parse(name).map(|file| [END, CHAIN].iter().take_while(|kind| **kind != file.kind).count())
    };
    for stage in 0..3 {
        let names = Vec::from_iter(files.keys().filter(|name| stage_of(name) == Some(stage)));
        for names in names.chunks(CONCURRENT_DELETES) {
            try_join_all(names.iter().map(|name| directory.delete(name))).await?;
        }
    }
    directory.store.remove_directory(&directory.path);
    Ok(())
}
