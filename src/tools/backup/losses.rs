//! The cluster's records of possible data loss. A backup notes those that precede it, so pruning needs no clock.

use std::collections::BTreeSet;

use kv_admin::Tree;
use kv_admin::tree::child;
use kv_cli_runtime::{CliError, note};
use kv_coordination::registry::ROOT;
use kv_coordination::registry::losses::LossRecord;

use crate::manifest::checksum;

/// The path of each record, with a checksum that tells it from an earlier one at that path.
pub type LossIds = BTreeSet<String>;

/// `losses` are those in a backup's manifest.
pub fn warn(losses: &LossIds) {
    if !losses.is_empty() {
        note("warning: the backup was taken after a possible data loss; an earlier one may have keys that it lacks");
    }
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
