//! Checks that a leader consumes no job for a worker that cannot get it.
//!
//! The workers block on the nodes that will fail. An acknowledged job must reach a worker or stay in its list, unless
//! it was pushed within [`DETECTION_TIME`] of the fault and a worker's node has died.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use kv_core::id::NodeId;
use kv_test_support::resp::leaves;
use tokio::time::{Instant, sleep};

use super::clients::ask;
use super::{DEADLINE, POLL, Phase, TRANSACTIONAL};

/// The default `peer_timeout_ms`, and the time between the pings of an idle link.
const DETECTION_TIME: Duration = Duration::from_millis(1500);
const JOBS: usize = 8;

pub struct Jobs<'a> {
    phase: &'a Phase<'a>,
    key: Option<String>,
    /// With the time from the fault to the push.
    acknowledged: RefCell<BTreeMap<String, Duration>>,
    received: RefCell<BTreeSet<String>>,
    /// Whether a worker's node has stopped itself, as it does after its automatic removal.
    has_lost_worker: Cell<bool>,
}

impl<'a> Jobs<'a> {
    pub fn new(phase: &'a Phase<'a>) -> Jobs<'a> {
        Jobs {
            phase,
            key: phase.available_keys(TRANSACTIONAL, "jobs").0.pop(),
            acknowledged: RefCell::default(),
            received: RefCell::default(),
            has_lost_worker: Cell::new(false),
        }
    }

    pub async fn run_workers(&self) {
        let nodes = self.phase.nodes().filter(|node| !self.phase.majority.contains(node));
        join_all(nodes.flat_map(|node| [node; JOBS]).map(|node| self.work(node))).await;
        std::future::pending().await
    }

    async fn work(&self, node: NodeId) {
        let Some(key) = &self.key else { return };
        match ask(&mut None, node, TRANSACTIONAL, &format!("BLPOP {key} 0")).await {
            Ok(replies) => self.received.borrow_mut().extend(leaves(&replies[0]).pop()),
            Err(_) => {
                let mut machines = self.phase.machines.iter();
                let has_stopped = machines.any(|machine| machine.config.node.id == node && !machine.is_serving());
                self.has_lost_worker.set(self.has_lost_worker.get() || has_stopped);
            }
        }
    }

    fn healthy_node(&self) -> NodeId {
        *self.phase.majority.first().expect("a majority is not empty")
    }

    pub async fn push(&self) {
        let Some(key) = &self.key else { return };
        let mut redis = None;
        for job in 0..JOBS {
            let delay = self.phase.healed_at.get().elapsed();
            if ask(&mut redis, self.healthy_node(), TRANSACTIONAL, &format!("RPUSH {key} {job}")).await.is_ok() {
                self.acknowledged.borrow_mut().insert(job.to_string(), delay);
            }
            sleep(POLL).await;
        }
    }

    /// The network must have healed, so that the workers get the replies that the bucket has recorded.
    pub async fn count(&self) -> Result<(), String> {
        let Some(key) = &self.key else { return Ok(()) };
        let deadline = Instant::now() + DEADLINE;
        loop {
            let listed = ask(&mut None, self.healthy_node(), TRANSACTIONAL, &format!("LRANGE {key} 0 -1")).await;
            let listed = listed.map_or(vec![], |replies| leaves(&replies[0]));
            let has_died = self.has_lost_worker.get() || !self.phase.vanished.borrow().is_empty();
            let mut lost = self.acknowledged.borrow().clone();
            lost.retain(|job, _| !listed.contains(job) && !self.received.borrow().contains(job));
            lost.retain(|_, delay| !has_died || *delay > DETECTION_TIME);
            if lost.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!(
                    "acknowledged jobs are lost; they were pushed this long after the fault: {lost:?}"
                ));
            }
            sleep(POLL).await;
        }
    }
}
