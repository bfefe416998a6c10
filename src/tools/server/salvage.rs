//! `kv-server salvage`: repairs a damaged journal or table index, or declares a snapshot, so that the node starts.

use kv_config::Config;
use kv_daemon::salvage::{Salvage, Salvaged, declare_snapshot};
use kv_storage::StorageError;

use crate::offline::is_confirmed;

/// Returns `false` if the operator declined.
pub fn run(config: &Config, yes: bool) -> Result<bool, StorageError> {
    let Some(salvage) = Salvage::prepare(config)? else {
        println!("The store needs no salvage. Start the node.");
        return Ok(true);
    };
    let effect = if salvage.is_of_metadata {
        "keeps the keys, buckets and users, and gives the file the extension .damaged. Other znodes are lost"
    } else if !salvage.tables.is_empty() {
        "builds the index of each damaged table again from its intact data, and copies the damaged file to engine/cut \
         in the data directory. Nothing is lost"
    } else {
        "keeps the writes before the damage, and copies damaged files to engine/cut in the data directory. Later \
         writes and deletes may be lost, unless another replica has them. To keep those too, use `kv-server rescue` \
         instead"
    };
    println!(
        "{}.\n\nIf the file was moved or changed while the node was stopped, undo that instead. An earlier copy of it \
         does not help. A salvage {effect}.\n",
        salvage.damage
    );
    if !yes && !is_confirmed("salvage") {
        return Ok(false);
    }
    let Salvaged { contents, needs_rebuild } = salvage.carry_out()?;
    println!("Done: {contents}.");
    if needs_rebuild {
        println!("The store has later writes without some earlier ones, so it must be rebuilt.");
    }
    println!("Start the node, and follow the steps that `kv-cli cluster status` names.");
    Ok(true)
}

/// Returns `false` if the operator declined.
pub fn run_for_snapshot(config: &Config, yes: bool) -> Result<bool, StorageError> {
    println!(
        "This declares {} an old copy of the node's store, which the cluster then merges with the other replicas. Keys \
         that were deleted since the copy was made can return, and the cluster will reject any newer copy of this \
         store. If the other nodes have all data, start this node on an empty directory instead.\n",
        config.node.data_dir.display()
    );
    if !yes && !is_confirmed("salvage") {
        return Ok(false);
    }
    println!("Done: {}.", declare_snapshot(config)?);
    println!("Start the node, and follow the steps that `kv-cli cluster status` names.");
    Ok(true)
}
