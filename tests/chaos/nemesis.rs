//! Injects the scheduled faults.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::time::Duration;

use kv_test_support::process::Cluster;
use kv_test_support::small_disk::SmallDisk;
use tokio::time::{Instant, sleep, timeout_at};

use crate::chaos::network::Network;
use crate::chaos::schedule::{Fault, Round};

/// How often the processes are polled.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Free space on a nearly full disk: less than `storage.disk_free_bytes_min`.
const NEARLY_FULL_LEFT: u64 = 24 << 20;
/// A node cannot recover while its disk is full. This models an operator's delay between freeing space and restarting.
const EMPTIED_BEFORE_RESTART: Duration = Duration::from_millis(500);

/// The fault injector and its targets.
pub struct Nemesis {
    pub cluster: Cluster,
    pub network: Network,
    /// The fillable disk and the node that uses it. Unmounted after the processes have exited.
    pub small_disk: Option<(u32, SmallDisk)>,
    /// Injected faults, by kind.
    pub counts: BTreeMap<&'static str, u64>,
    /// The highest peak resident memory of any process.
    pub resident_kb_max: u64,
}

impl Nemesis {
    /// Injects one round of faults. All of them have ended on return, but nodes may not be ready yet.
    ///
    /// # Errors
    /// If a process exits unexpectedly or a fault cannot be injected.
    pub async fn strike(&mut self, round: &Round) -> Result<(), String> {
        let began = Instant::now();
        let mut deeds: Vec<(Duration, bool, usize)> = vec![];
        for (number, strike) in round.strikes.iter().enumerate() {
            deeds.extend([(strike.from, true, number), (strike.until, false, number)]);
        }
        deeds.sort_unstable();
        for (at, begins, number) in deeds {
            self.watch_until(began + at).await?;
            let fault = &round.strikes[number].fault;
            if begins {
                *self.counts.entry(fault.name()).or_default() += 1;
                self.begin(number, fault).map_err(|error| format!("{fault:?}: {error}"))?;
            } else {
                self.end(number, fault).await.map_err(|error| format!("the end of {fault:?}: {error}"))?;
            }
        }
        self.watch_until(began + round.length).await
    }

    /// Monitors the processes indefinitely.
    ///
    /// # Errors
    /// If a process exits unexpectedly.
    pub async fn watch(&mut self) -> Result<Infallible, String> {
        loop {
            self.look()?;
            sleep(LOOK_EVERY).await;
        }
    }

    async fn watch_until(&mut self, then: Instant) -> Result<(), String> {
        timeout_at(then, self.watch()).await.map_or(Ok(()), |ended| ended.map(|never| match never {}))
    }

    fn look(&mut self) -> Result<(), String> {
        if let Some((node, status)) = self.cluster.ended() {
            return Err(format!("node {node} has ended by itself: {status}"));
        }
        let resident = self.cluster.running.keys().filter_map(|id| self.cluster.status_kb(*id, "VmHWM:")).max();
        self.resident_kb_max = self.resident_kb_max.max(resident.unwrap_or(0));
        Ok(())
    }

    fn begin(&mut self, number: usize, fault: &Fault) -> std::io::Result<()> {
        match fault {
            Fault::Kill(nodes) => self.cluster.kill(nodes),
            Fault::Pause(nodes) => nodes.iter().for_each(|node| self.cluster.pause(*node)),
            Fault::Wipe(node) => {
                self.cluster.kill(&[*node]);
                self.cluster.wipe(*node);
            }
            Fault::NearlyFullDisk => self.disk().fill(NEARLY_FULL_LEFT)?,
            Fault::FullDisk => self.disk().fill(0)?,
            Fault::Split(_) | Fault::Cut(..) | Fault::Deaf(..) | Fault::Slow(..) | Fault::Filter(..) => {
                self.network.begin(number, fault.clone())?;
            }
        }
        Ok(())
    }

    async fn end(&mut self, number: usize, fault: &Fault) -> std::io::Result<()> {
        match fault {
            Fault::Kill(nodes) => nodes.iter().for_each(|node| self.cluster.run(*node)),
            Fault::Pause(nodes) => nodes.iter().for_each(|node| self.cluster.resume(*node)),
            Fault::Wipe(node) => self.cluster.run(*node),
            Fault::NearlyFullDisk => self.disk().empty()?,
            Fault::FullDisk => {
                self.disk().empty()?;
                sleep(EMPTIED_BEFORE_RESTART).await;
                let (node, _) = self.small_disk.as_ref().expect("it was filled");
                self.cluster.kill(&[*node]);
                self.cluster.run(*node);
            }
            Fault::Split(_) | Fault::Cut(..) | Fault::Deaf(..) | Fault::Slow(..) | Fault::Filter(..) => {
                self.network.end(number)?
            }
        }
        Ok(())
    }

    fn disk(&self) -> &SmallDisk {
        &self.small_disk.as_ref().expect("no schedule fills a disk that is not there").1
    }

    /// The total size of all nodes' logs.
    pub fn log_bytes(&self) -> u64 {
        let sizes = self.cluster.ids().into_iter().filter_map(|node| fs::metadata(self.cluster.log_path(node)).ok());
        sizes.map(|file| file.len()).sum()
    }
}
