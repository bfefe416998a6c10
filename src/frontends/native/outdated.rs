//! Logs the nodes that are refused because their release is too old. They reconnect several times a second.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use kv_core::sync::lock;
use kv_node::runtime::env::{Moment, now};

/// Each node is logged once in this period.
const PERIOD: Duration = Duration::from_secs(60);
/// Further nodes are not logged in a period.
const NODES_MAX: usize = 64;

pub(super) struct OutdatedNodes(Mutex<Period>);

struct Period {
    began: Moment,
    logged: BTreeSet<(IpAddr, String)>,
}

impl OutdatedNodes {
    pub fn new() -> OutdatedNodes {
        OutdatedNodes(Mutex::new(Period { began: now(), logged: BTreeSet::new() }))
    }

    pub fn log(&self, node: &str, from: IpAddr, reason: &str) {
        let mut period = lock(&self.0);
        if period.began.elapsed() >= PERIOD {
            *period = Period { began: now(), logged: BTreeSet::new() };
        }
        if period.logged.len() < NODES_MAX && period.logged.insert((from, node.into())) {
            log::warn!("refused {node} at {from}: {reason}");
        }
    }
}
