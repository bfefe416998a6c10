//! `kv-bench plan`: the cost and quality of partition placement, initially and after a series of membership changes.
//!
//! Placement is a pure function, so no cluster runs. Store IDs and weights (1 to 4) are hashes of the node number,
//! which makes every run identical.

use std::time::Instant;

use clap::Args;
use kv_core::id::{NodeId, StoreId};
use kv_core::ring::assign::{Fewest, assign, explain};
use kv_core::ring::{Member, PARTITIONS_MAX, REPLICATION_DEFAULT};
use serde::Serialize;

use crate::{BenchError, machine, report};

#[derive(Args)]
pub struct Plan {
    /// Initial number of nodes
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(2..=60_000))]
    nodes: u16,
    /// Number of partitions, a power of two
    #[arg(long, default_value_t = 16_384, value_parser = clap::value_parser!(u32).range(1..=i64::from(PARTITIONS_MAX)))]
    partitions: u32,
    /// Number of zones, assigned to nodes round robin
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    zones: u16,
    /// Replicas per partition
    #[arg(long, default_value_t = REPLICATION_DEFAULT, value_parser = clap::value_parser!(u8).range(1..))]
    replication: u8,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

/// The result of planning one change.
#[derive(Serialize)]
struct Planned {
    what: String,
    seconds: f64,
    /// Peak of the whole process so far.
    peak_memory_mib: Option<f64>,
    /// Largest deviation of a node from its fair share, in replicas.
    unfairness: f64,
    /// Replicas assigned to a different node.
    moved: u64,
    fewest: Fewest,
}

impl Plan {
    pub fn execute(self) -> Result<(), BenchError> {
        let mut members: Vec<Member> = (1..=self.nodes).map(|n| self.member(n)).collect();
        let mut owners = None;
        let mut planned = vec![self.plan("from nothing", &members, &mut owners)?];

        members.push(self.member(self.nodes + 1));
        planned.push(self.plan("one node joins", &members, &mut owners)?);

        members.remove(usize::from(self.nodes / 2));
        planned.push(self.plan("one node is lost", &members, &mut owners)?);

        members.iter_mut().step_by(10).for_each(|m| m.weight += 1);
        planned.push(self.plan("a tenth gains weight", &members, &mut owners)?);

        if self.zones > 1 && self.nodes > self.zones {
            let gone = members[0].zone.clone();
            members.retain(|m| m.zone != gone);
            planned.push(self.plan("a zone is lost", &members, &mut owners)?);
        }
        report::show(&planned, self.json, |planned| self.table(planned));
        Ok(())
    }

    fn member(&self, n: u16) -> Member {
        let store = StoreId(xxhash_rust::xxh3::xxh3_128(&n.to_be_bytes()));
        Member {
            store,
            node: NodeId(n.into()),
            address: format!("node{n}:8000"),
            zone: format!("zone{}", n % self.zones),
            weight: 1 + (store.0 % 4) as u32,
            stands_in: Default::default(),
        }
    }

    /// Computes the placement for `members`, starting from `owners`, and stores it in `owners`.
    fn plan(
        &self,
        what: &str,
        members: &[Member],
        owners: &mut Option<Vec<Vec<StoreId>>>,
    ) -> Result<Planned, BenchError> {
        let refused = |e: kv_core::ring::AssignError| BenchError::Cluster(e.to_string());
        let started = Instant::now();
        let next = assign(self.partitions, self.replication, members, owners.as_deref()).map_err(refused)?;
        let seconds = started.elapsed().as_secs_f64();
        let peak_memory_mib = machine::memory_mib(None).map(|memory| memory.peak);
        let explained = explain(self.replication, members, owners.as_deref(), &next).map_err(refused)?;
        *owners = Some(next);
        Ok(Planned {
            what: what.into(),
            seconds,
            peak_memory_mib,
            unfairness: explained.unfairness,
            moved: explained.moved,
            fewest: explained.fewest,
        })
    }

    fn table(&self, planned: &[Planned]) -> String {
        let mut text = format!(
            "{} nodes of weight 1 to 4 in {} zones, {} partitions, replication {}\n",
            self.nodes, self.zones, self.partitions, self.replication
        );
        text += "                        seconds    peak MiB    imbalance    moved  minimum  reason for the minimum\n";
        for row in planned {
            let memory = row.peak_memory_mib.map_or("-".to_string(), |mib| format!("{mib:.0}"));
            text += &format!(
                "{:<22}{:>9.2}{memory:>12}{:>13.3}{:>9}{:>9}  {}\n",
                row.what, row.seconds, row.unfairness, row.moved, row.fewest.replicas, row.fewest.because
            );
        }
        text
    }
}
