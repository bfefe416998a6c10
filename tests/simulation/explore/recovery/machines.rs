//! The recovery steps that an operator performs on the machines.

use kv_checkers::history::{Fault, What};
use kv_coordination::nookeeper::store::{recover, survey};
use kv_coordination::nookeeper::types::{Endpoint, RaftId};
use kv_core::id::NodeId;
use kv_core::recovery::Step;
use kv_storage::home::Home;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::cluster::SimCluster;
use crate::machine::Machine;
use crate::nemesis::{Kind, VOTERS};

pub fn index(node: NodeId) -> usize {
    node.0 as usize - 1
}

pub fn perform(step: &Step, sim: &mut turmoil::Sim, cluster: &mut SimCluster) -> Result<(), String> {
    match step {
        Step::Start { node } => start(sim, cluster, index(*node)),
        Step::StartVoters { nodes, .. } => nodes.iter().for_each(|node| start(sim, cluster, index(*node))),
        Step::RepairDisk { node } => restart(sim, cluster, index(*node), |_| {}),
        Step::ReplaceDisk { node } => restart(sim, cluster, index(*node), Machine::replace_disk),
        Step::UseSnapshot { node } => {
            restore_old_copy(sim, cluster, index(*node));
            start(sim, cluster, index(*node));
        }
        Step::RecoverCoordination => recover_coordination(sim, cluster)?,
        _ => unreachable!("{step:?} is a request"),
    }
    Ok(())
}

fn stop(sim: &mut turmoil::Sim, cluster: &mut SimCluster, node: usize) {
    cluster.stop(sim, node, Fault::Crash, &mut StdRng::seed_from_u64(0));
}

fn start(sim: &mut turmoil::Sim, cluster: &mut SimCluster, node: usize) {
    if !cluster.nodes[node].machine.lacks_disk() {
        cluster.nodes[node].is_dead = false;
        cluster.restart(sim, node);
    }
}

fn restart(sim: &mut turmoil::Sim, cluster: &mut SimCluster, node: usize, while_stopped: fn(&Machine)) {
    stop(sim, cluster, node);
    while_stopped(&cluster.nodes[node].machine);
    start(sim, cluster, node);
}

/// Does nothing unless the node has quarantined one.
fn restore_old_copy(sim: &mut turmoil::Sim, cluster: &mut SimCluster, node: usize) {
    let Some(old) = cluster.nodes[node].machine.old_copy() else { return };
    stop(sim, cluster, node);
    let drive = &cluster.nodes[node].machine.drive;
    drive.restore(&old.copy());
    drive.declare_snapshot(sim.elapsed());
}

/// Does what `kv-server recover` does, on the node with the latest log. The others stay down until status names them.
fn recover_coordination(sim: &mut turmoil::Sim, cluster: &mut SimCluster) -> Result<(), String> {
    for node in 0..cluster.nodes.len() {
        stop(sim, cluster, node);
    }
    // This operator overlooks that a learner can have the latest log.
    let candidates = if cluster.plan.temper.faults.contains(&Kind::KeepOutdatedVoter) { VOTERS } else { usize::MAX };
    let logs = cluster.nodes.iter().take(candidates).enumerate().filter_map(|(index, node)| {
        let identity = node.machine.drive.directory.identity().filter(|identity| identity.coordination_made)?;
        let survey = survey(node.machine.drive.file.open().ok()?).ok()?;
        Some((survey.generation.max(identity.generation), survey.last, index, identity.store))
    });
    let (generation, _, node, store) = logs.max().ok_or("no recovery: no node has a copy of the metadata")?;
    let Machine { drive, config, name, .. } = &*cluster.nodes[node].machine;
    cluster.recorder.record(What::Operated(format!("recovers from {name}")));
    let own = RaftId { generation: generation + 1, store };
    let endpoint = Endpoint { node: config.node.id.0, address: config.node.advertise.clone() };
    recover(drive.file.open().expect("it was open before"), own, endpoint)
        .map_err(|error| format!("no recovery: {error}"))?;
    drive.directory.open(store).set_generation(own.generation).expect("the generation is higher");
    start(sim, cluster, node);
    Ok(())
}
