//! The cluster's records of possible data loss. A backup notes those that precede it, so pruning needs no clock.

use std::collections::BTreeSet;

use kv_admin::Tree;
use kv_admin::tree::child;
use kv_cli_runtime::{CliError, note};
use kv_coordination::registry::ROOT;
use kv_coordination::registry::losses::LossRecord;

use crate::gap::Gap;
use crate::manifest::{Manifest, checksum};
use crate::place::Place;
use crate::series::Series;

/// The path of each record, with a checksum that tells it from an earlier one at that path.
pub type LossIds = BTreeSet<String>;

/// `losses` are those in a backup's manifest.
pub fn warn(losses: &LossIds) {
    if !losses.is_empty() {
        note("warning: the backup was taken after a possible data loss; an earlier one may have keys that it lacks");
    }
}

/// Refuses to choose the backup `name` of a series if an earlier one is from before one of its losses. Either may have
/// the only copy of some keys.
pub(crate) async fn check_newest(place: &Place, name: &str, newest: &Manifest) -> Result<(), CliError> {
    if newest.losses.is_empty() {
        return Ok(());
    }
    let series = Series::list(place).await?;
    let earlier = Vec::from_iter(series.intact().take_while(|(other, _)| *other != name));
    let mut remaining = newest.losses.clone();
    let mut choices = String::new();
    for (name, backup) in earlier.into_iter().rev() {
        let has_all_keys = backup.cluster_id == newest.cluster_id && !backup.gaps.iter().any(Gap::affects_keys);
        if has_all_keys && !remaining.is_subset(&backup.losses) {
            remaining.retain(|loss| backup.losses.contains(loss));
            choices += &format!("\n  {} is the last one before a loss", place.child(name).path.display());
        }
    }
    if choices.is_empty() {
        return Ok(());
    }
    Err(place.error(format!(
        "the newest backup was taken after a possible data loss, and may lack keys; nothing was read. Name one of \
         these instead, or restore them in this order:\n  {} is the newest{choices}",
        place.child(name).path.display()
    )))
}

/// The records in the znodes of a stopped node.
pub fn of_stored(tree: &kv_coordination::tree::Tree) -> LossIds {
    let names = ROOT.parse().ok().and_then(|root| tree.children(&root).ok()).map(|listing| listing.names);
    let paths = names.into_iter().flatten().map(|name| child(ROOT, &name));
    let id = |path: String| Some(format!("{path} {}", checksum(&tree.get(&path.parse().ok()?).ok()?.data)));
    paths.filter(|path| path.starts_with(LossRecord::PATH_PREFIX)).filter_map(id).collect()
}

pub async fn read(tree: Tree<'_>) -> Result<LossIds, CliError> {
    let (names, is_truncated) = tree.children(ROOT).await?;
    if is_truncated || names.is_empty() {
        return Err(CliError::Usage(format!("the listing of {ROOT} is incomplete")));
    }
    let mut losses = LossIds::new();
    for path in names.iter().map(|name| child(ROOT, name)).filter(|path| path.starts_with(LossRecord::PATH_PREFIX)) {
        losses.extend(tree.get(&path).await?.map(|record| format!("{path} {}", checksum(&record.data))));
    }
    Ok(losses)
}
