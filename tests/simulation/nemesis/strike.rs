//! Chooses the targets of each kind of fault and injects it.

use kv_checkers::history::{Fault, What};
use kv_core::id::StoreId;
use kv_simulated_net::set_fault;
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};

use super::destruction::Snapshots;
use super::kind::{CLOCK_JUMP_MS, CLOCK_STEP_MS_MAX, CLOCK_STEP_PAUSE};
use super::{Ending, Kind, LATE_MAX, LATENCY_MAX, LeaderFault, Nemesis, VOTERS};
use crate::cluster::SimCluster;
use crate::hosts::{cut, pairs};

impl Nemesis {
    /// Injects a fault. Returns the action that ends it, if it needs one.
    pub(super) fn strike(&mut self, sim: &mut turmoil::Sim, cluster: &mut SimCluster, kind: Kind) -> Option<Ending> {
        let hosts = self.hosts(cluster);
        let name = |node: usize| hosts[node].clone();
        match kind {
            Kind::Kill | Kind::PowerLoss => {
                let node = self.victim(cluster)?;
                let fault = if kind == Kind::Kill { Fault::Crash } else { Fault::PowerLoss };
                cluster.stop(sim, node, fault, &mut self.rng);
                self.forget(cluster, node);
                self.remember(cluster, node);
                Some(Ending::Restart(vec![node]))
            }
            Kind::KillLeader => {
                let leader = cluster.leader()?;
                cluster.stop(sim, leader, Fault::Crash, &mut self.rng);
                Some(Ending::Restart(vec![leader]))
            }
            Kind::BucketLeader(fault) => self.strike_bucket_leader(sim, cluster, fault),
            Kind::Impair(fault) => self.impair(sim, cluster, fault),
            Kind::Network(fault) => {
                let node = sim.lookup(name(self.running(cluster)?));
                let directions = fault.draw(&mut self.rng);
                for peer in (0..cluster.nodes.len()).map(|peer| sim.lookup(name(peer))).filter(|peer| *peer != node) {
                    set_fault(node, peer, directions.outgoing);
                    set_fault(peer, node, directions.incoming);
                }
                Some(Ending::ClearNetworkFaults)
            }
            Kind::Reboot => {
                let node = self.running(cluster)?;
                self.reboot(sim, cluster, node, Fault::PowerLoss);
                None
            }
            Kind::GracefulRestart(node) => {
                cluster.nodes[node].machine.request_restart(self.lasting());
                None
            }
            Kind::DamageTable => {
                cluster.nodes[self.running(cluster)?].machine.set_damaged(true);
                None
            }
            Kind::BadBlocks => self.add_bad_blocks(cluster),
            Kind::CutJournals => self.cut_journals(sim, cluster),
            Kind::LoseDisks => self.lose_disks(sim, cluster),
            Kind::RestoreSnapshot => {
                let node = self.running(cluster)?;
                Some(self.advance_snapshots(sim, cluster, Snapshots::of(vec![node])))
            }
            Kind::RestoreAllSnapshots => {
                let mut nodes = Vec::from_iter(0..cluster.nodes.len());
                nodes.shuffle(&mut self.rng);
                Some(self.advance_snapshots(sim, cluster, Snapshots::of(nodes)))
            }
            Kind::RestoreVoterSnapshots => {
                Some(self.advance_snapshots(sim, cluster, Snapshots::of((0..VOTERS).collect())))
            }
            Kind::KeepOutdatedVoter => {
                let snapshots = Snapshots::of_last_voter(self.rng.random_range(0..VOTERS));
                Some(self.advance_snapshots(sim, cluster, snapshots))
            }
            Kind::RollingRestart => {
                cluster.nodes.get(self.strikes as usize - 1)?.machine.request_restart(self.lasting());
                None
            }
            Kind::PowerLossOfZone => {
                let (zones, mut nodes) = (cluster.plan.zones?, cluster.may_stop());
                let zone = self.rng.random_range(0..zones.count);
                nodes.retain(|node| zones.of(*node as u32 + 1) == zone);
                nodes.iter().for_each(|node| cluster.stop(sim, *node, Fault::PowerLoss, &mut self.rng));
                Some(Ending::Restart(nodes))
            }
            Kind::PowerLossOfMany => {
                let mut nodes = cluster.may_stop();
                nodes.shuffle(&mut self.rng);
                let many = self.rng.random_range(1..=nodes.len().max(1));
                nodes.truncate(many);
                nodes.iter().for_each(|node| cluster.stop(sim, *node, Fault::PowerLoss, &mut self.rng));
                Some(Ending::Restart(nodes))
            }
            Kind::Split => {
                let (left, right): (Vec<String>, Vec<String>) =
                    hosts.into_iter().partition(|_| self.rng.random_bool(0.5));
                Some(Ending::Repair(cut(sim, &left, &right)))
            }
            Kind::IsolateOwners => {
                let owners = self.owners(cluster);
                let (owners, others): (Vec<String>, Vec<String>) =
                    hosts.into_iter().partition(|host| owners.contains(host));
                Some(Ending::Repair(cut(sim, &owners, &others)))
            }
            Kind::IsolateZone => {
                let zones = cluster.plan.zones?;
                let (zone, mut ids) = (self.rng.random_range(0..zones.count), 1..);
                let nodes = hosts.into_iter().take(cluster.nodes.len());
                let (inside, outside): (Vec<String>, Vec<String>) =
                    nodes.partition(|_| ids.next().is_some_and(|id| zones.of(id) == zone));
                Some(Ending::Repair(cut(sim, &inside, &outside)))
            }
            Kind::Deaf => {
                let (from, to) = self.two(&hosts)?;
                sim.partition_oneway(from.as_str(), to.as_str());
                Some(Ending::Repair(vec![(from, to)]))
            }
            Kind::Hold => {
                let (a, b) = self.two(&hosts)?;
                sim.hold(a.as_str(), b.as_str());
                Some(Ending::Release(vec![(a, b)]))
            }
            Kind::Stall => {
                let node = self.running(cluster)?;
                let name = &hosts[node];
                let others = hosts.iter().filter(|other| *other != name);
                let held: Vec<_> = others.map(|other| (name.clone(), other.clone())).collect();
                held.iter().for_each(|(a, b)| sim.hold(a.as_str(), b.as_str()));
                Some(Ending::Release(held))
            }
            Kind::SlowLink => {
                let (a, b) = self.two(&hosts)?;
                sim.set_link_latency(a.as_str(), b.as_str(), self.between(LATENCY_MAX, LATE_MAX));
                Some(Ending::Quicken(a, b))
            }
            Kind::SlowDisk => {
                let node = self.running(cluster)?;
                cluster.nodes[node].machine.slow_disk(100);
                Some(Ending::HealthyDisk(node))
            }
            Kind::SetClock => {
                let (node, most) = (self.running(cluster)?, cluster.plan.skew_max_ms);
                cluster.nodes[node].machine.set_clock(sim, self.rng.random_range(-most..=most));
                None
            }
            Kind::ClockJump => {
                cluster.nodes[0].machine.set_clock(sim, CLOCK_JUMP_MS);
                None
            }
            Kind::StepClocks if sim.elapsed() < self.next_clock_step => None,
            Kind::StepClocks => {
                self.next_clock_step = sim.elapsed() + CLOCK_STEP_PAUSE;
                let mut nodes = Vec::from_iter(0..cluster.nodes.len());
                nodes.shuffle(&mut self.rng);
                nodes.truncate(*[1, nodes.len() / 2 + 1, nodes.len()].choose(&mut self.rng)?);
                let step_ms = self.rng.random_range(-CLOCK_STEP_MS_MAX..=CLOCK_STEP_MS_MAX);
                for node in &nodes {
                    cluster.nodes[*node].machine.step_clock(sim, step_ms);
                }
                Some(Ending::StepClocks(nodes, -step_ms))
            }
            Kind::LateLeader => {
                let leader = cluster.leader()?;
                // A voter with a slow link to the leader would start an election, and a new leader renews all sessions.
                let others: Vec<usize> = (VOTERS..cluster.nodes.len()).filter(|node| *node != leader).collect();
                let (leader, other) = (name(leader), name(*others.choose(&mut self.rng)?));
                // Heartbeat replies arrive just early enough to count.
                let latency = cluster.session().mul_f64(self.rng.random_range(0.105..0.12));
                sim.set_link_latency(leader.as_str(), other.as_str(), latency);
                Some(Ending::Silence(leader, other))
            }
            // If most nodes lag, no change commits for them to lag behind.
            Kind::LateNews if !self.is_idle() => None,
            Kind::LateNews => {
                let leader = cluster.nodes[cluster.leader()?].machine.name.clone();
                let mut others = self.owners(cluster);
                others.retain(|other| *other != leader);
                let other = others.choose(&mut self.rng)?.clone();
                // Heartbeat replies still arrive in time.
                let latency = cluster.session().mul_f64(self.rng.random_range(0.08..0.12));
                sim.set_link_latency(leader.as_str(), other.as_str(), latency);
                Some(Ending::Quicken(leader, other))
            }
            Kind::Unled => {
                let leader = cluster.leader()?;
                let others: Vec<usize> = cluster.may_stop().into_iter().filter(|node| *node != leader).collect();
                let other = *others.choose(&mut self.rng)?;
                Some(Ending::Repair(cut(sim, &[name(leader)], &[name(other)])))
            }
            // Combined with another fault, these could leave no node able to respond.
            Kind::Lonely | Kind::LoseMajority if !self.is_idle() => None,
            Kind::Lonely => {
                let node = self.running(cluster)?;
                let mut nodes: Vec<String> = cluster.nodes.iter().map(|node| node.machine.name.clone()).collect();
                let lonely = nodes.swap_remove(node);
                Some(Ending::Repair(cut(sim, &[lonely], &nodes)))
            }
            Kind::LoseMajority => {
                cluster.recorder.record(What::MajorityLost);
                let ending = if self.rng.random_bool(0.5) {
                    let mut voters = cluster.may_stop();
                    voters.retain(|node| *node < VOTERS);
                    voters.shuffle(&mut self.rng);
                    voters.truncate(VOTERS / 2 + 1);
                    voters.iter().for_each(|node| cluster.stop(sim, *node, Fault::PowerLoss, &mut self.rng));
                    Ending::Restart(voters)
                } else {
                    let voters: Vec<String> = hosts.into_iter().take(VOTERS).collect();
                    let cut: Vec<_> = pairs(&voters).map(|(a, b)| (a.clone(), b.clone())).collect();
                    cut.iter().for_each(|(a, b)| sim.partition(a.as_str(), b.as_str()));
                    Ending::Repair(cut)
                };
                Some(Ending::Majority(Box::new(ending)))
            }
            Kind::FailSync | Kind::FullDisk => {
                let node = self.running(cluster)?;
                match kind {
                    Kind::FailSync => cluster.nodes[node].machine.drive.disk().fail_next_sync(),
                    _ => cluster.nodes[node].machine.drive.disk().set_full(true),
                }
                if let Some(store) = cluster.nodes[node].machine.store() {
                    cluster.recorder.fault(store, Fault::DiskFailure);
                }
                self.temper.bursts.map(|_| Ending::RepairDisk(node))
            }
        }
    }

    fn strike_bucket_leader(
        &mut self,
        sim: &mut turmoil::Sim,
        cluster: &mut SimCluster,
        fault: LeaderFault,
    ) -> Option<Ending> {
        let node = self.bucket_leader.filter(|node| cluster.may_stop().contains(node));
        let node = node.or_else(|| self.running(cluster))?;
        let mut peers: Vec<String> = cluster.nodes.iter().map(|node| node.machine.name.clone()).collect();
        let leader = peers.remove(node);
        let links: Vec<_> = match fault {
            LeaderFault::Isolate => return Some(Ending::Repair(cut(sim, &[leader], &peers))),
            LeaderFault::IsolateFromSuccessor => return Some(Ending::RepairFollowers(cut(sim, &[leader], &peers))),
            LeaderFault::DropOutgoing => peers.into_iter().map(|peer| (leader.clone(), peer)).collect(),
            LeaderFault::DropRepliesToFollower => vec![(leader, peers.choose(&mut self.rng)?.clone())],
            LeaderFault::DropIncoming => peers.into_iter().map(|peer| (peer, leader.clone())).collect(),
            LeaderFault::PowerLoss => {
                cluster.stop(sim, node, Fault::PowerLoss, &mut self.rng);
                return Some(Ending::Restart(vec![node]));
            }
            LeaderFault::Pause => {
                cluster.nodes[node].machine.set_paused(true);
                return Some(Ending::Resume(node));
            }
            LeaderFault::PowerLossAndRebootFollower => {
                // A start takes longer than a lease unless the coordination service keeps its leader.
                let mut followers = cluster.may_stop();
                followers.retain(|other| *other != node && Some(*other) != cluster.leader());
                let follower = *followers.choose(&mut self.rng)?;
                self.reboot(sim, cluster, follower, Fault::PowerLoss);
                return self.strike_bucket_leader(sim, cluster, LeaderFault::PowerLoss);
            }
            LeaderFault::SlowLinksThenPowerLoss => {
                for peer in &peers {
                    sim.set_link_latency(leader.as_str(), peer.as_str(), self.between(LATE_MAX / 8, LATE_MAX / 4));
                }
                return Some(Ending::PowerLoss(node, peers));
            }
            LeaderFault::Handover => return self.strike(sim, cluster, Kind::GracefulRestart(node)),
            LeaderFault::SlowDisk => {
                cluster.nodes[node].machine.slow_disk(100);
                return Some(Ending::HealthyDisk(node));
            }
        };
        links.iter().for_each(|(from, to)| sim.partition_oneway(from.as_str(), to.as_str()));
        Some(Ending::Repair(links))
    }

    /// Snapshots the disk of the first node that stops, so that `forget` can roll it back during a later stop.
    fn remember(&mut self, cluster: &mut SimCluster, node: usize) {
        if self.remembered.is_none() {
            cluster.remember(node);
            self.remembered = Some(node);
        }
    }

    fn forget(&mut self, cluster: &mut SimCluster, node: usize) {
        let Some(fault) = self.temper.forget.filter(|_| !self.forgotten) else { return };
        // A rollback needs an earlier snapshot, and newer data to lose.
        let is_due = fault == Fault::Wipe || self.remembered == Some(node);
        if is_due && self.rng.random_bool(0.5) {
            self.forgotten = cluster.forget(node, fault);
        }
    }

    fn owners(&mut self, cluster: &SimCluster) -> Vec<String> {
        let keys = cluster.recorder.written_keys().into_iter().chain(cluster.recorder.redis_keys());
        let keys = Vec::from_iter(keys.chain(cluster.census.keys().pop_last()));
        let Some(key) = keys.choose(&mut self.rng) else { return vec![] };
        let ring = cluster.recorder.ring();
        let owners: Vec<StoreId> = ring.owners(ring.partition_of(key)).map(|member| member.store).collect();
        let names =
            cluster.nodes.iter().filter(|node| node.machine.store().is_some_and(|store| owners.contains(&store)));
        names.map(|node| node.machine.name.clone()).collect()
    }

    fn running(&mut self, cluster: &SimCluster) -> Option<usize> {
        cluster.may_stop().choose(&mut self.rng).copied()
    }

    /// Picks the node to stop. A node must stop twice before it can be rolled back.
    fn victim(&mut self, cluster: &SimCluster) -> Option<usize> {
        let again = self.remembered.filter(|_| self.temper.forget == Some(Fault::Rollback) && !self.forgotten);
        match again.filter(|node| cluster.may_stop().contains(node) && self.rng.random_bool(0.5)) {
            Some(node) => Some(node),
            None => self.running(cluster),
        }
    }

    fn two(&mut self, hosts: &[String]) -> Option<(String, String)> {
        let mut chosen = hosts.sample(&mut self.rng, 2).cloned();
        Some((chosen.next()?, chosen.next()?))
    }
}
