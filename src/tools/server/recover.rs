//! `kv-server recover`: forces a new coordination service generation with this node as its only voter.

use kv_config::Config;
use kv_coordination::nookeeper::store::Recovered;
use kv_daemon::recovery::{Recovery, RecoveryError};

use crate::offline::is_confirmed;

/// Returns `false` if the operator declined.
pub fn run(config: &Config, yes: bool) -> Result<bool, RecoveryError> {
    let recovery = Recovery::prepare(config)?;
    describe(&recovery);
    if !yes && !is_confirmed("recover") {
        recovery.release()?;
        return Ok(false);
    }
    let (node, own) = (recovery.joined.node, recovery.own);
    let Recovered { last, revision, ended, .. } = recovery.carry_out()?;
    println!(
        "Done: node {node} is the only voter of generation {}. Kept the log up to entry {} of term {} (now revision \
         {}) and ended {} sessions.\nStart this node. Wait until it is ready, then start the other nodes; they rejoin \
         automatically.",
        own.generation,
        last.index,
        last.leader_id.term,
        revision.0,
        ended.len()
    );
    Ok(true)
}

fn describe(recovery: &Recovery) {
    let Recovery { joined, own, survey, .. } = recovery;
    let voters = survey.voters.values().map(|voter| format!("node {} at {}", voter.node, voter.address));
    println!(
        "Node {} of cluster '{}' ({}) holds a copy of the coordination service:\n\n\
         \x20 generation  {}\n\
         \x20 voters      {}\n\
         \x20 last entry  {} of term {}\n\
         \x20 revision    {}\n\n\
         Forced recovery makes this node the only voter of generation {}. Continue only if a majority of these voters \
         is permanently lost and this node has the latest entry of all survivors. Later changes to membership, buckets \
         and znodes are lost. The survivors keep their keys. If one of them knows newer shards of a bucket, \
         that bucket is held until you adopt or discard them.\n",
        joined.node,
        joined.name,
        joined.cluster,
        survey.generation,
        Vec::from_iter(voters).join(", "),
        survey.last.index,
        survey.last.leader_id.term,
        survey.revision.0,
        own.generation,
    );
}
