//! Polls the state of a rebalance.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kv_cli_runtime::CliError;
use kv_diagnostics::rebalance::remaining;
use kv_wire::change::{ChangeReport, StoreProgress};
use serde_json::{Value, json};

use super::eta::Eta;
use super::leaving;
use super::transfers::{self, Transfers};
use crate::cluster::names::Names;
use crate::cluster::waits;
use crate::rebalance::client::RebalanceClient;
use crate::table::{bytes, uptime};

pub struct Snapshot {
    pub change: ChangeReport,
    /// Descriptions of what the rebalance is waiting for.
    pub waits: Vec<String>,
    pub transfers: Transfers,
    /// Estimated time remaining at the recent rate.
    pub left: Option<Duration>,
    /// An estimate of what remains to be copied.
    pub bytes_left: Option<u64>,
}

/// Returns `None` if no rebalance was ever committed.
pub async fn poll(changes: &RebalanceClient, eta: &mut Eta) -> Result<Option<Snapshot>, CliError> {
    let Some(change) = changes.progress().await? else { return Ok(None) };
    let names = Names::of(&changes.client.ring().ring, Some(&change));
    let (done, all) = steps(&change.stores);
    eta.record(Instant::now(), change.number, change.direction, done);
    let taking_part = change.stores.iter().filter(|store| store.is_live && change.ended_ms.is_none());
    // Any member may be sending a Raft snapshot.
    let members = BTreeSet::from_iter(changes.client.ring().ring.members().iter().map(|member| member.node));
    let (transfers, stats) = tokio::join!(
        transfers::ask(&changes.client, taking_part.map(|store| store.node)),
        transfers::stats(&changes.client, members.into_iter().filter(|_| change.ended_ms.is_none())),
    );
    let copying = remaining(&change.stores, &stats);
    let left =
        copying.and_then(|copying| copying.millis).map(Duration::from_millis).or(eta.left(all.saturating_sub(done)));
    let mut waits = waits::lines(&change.waiting, change.waiting_left_off, &names);
    waits.extend(transfers.iter().flat_map(|(node, report)| transfers::reasons(*node, report)));
    waits.extend(crate::shards::waits(&changes.client).await);
    waits.extend(leaving::reasons(&changes.client, &change).await);
    Ok(Some(Snapshot { change, waits, transfers, left, bytes_left: copying.map(|copying| copying.bytes) }))
}

/// Returns the completed and total number of partition copies and drains.
fn steps(stores: &[StoreProgress]) -> (u64, u64) {
    let each = stores.iter().flat_map(|store| [store.arrived, store.drained]);
    each.fold((0, 0), |(done, all), (d, a)| (done + u64::from(d), all + u64::from(a)))
}

impl Snapshot {
    /// The bytes and the time that are left, where they are known.
    pub fn estimates(&self) -> impl Iterator<Item = String> + use<> {
        let time = self.left.map(|left| format!("about {} left", uptime(left.as_secs())));
        self.bytes_left.map(|left| format!("{} to copy", bytes(left))).into_iter().chain(time)
    }

    pub fn as_json(&self) -> Value {
        let mut document = json!(self.change);
        document["epoch"] = json!(self.change.epoch.to_string());
        document["transfers"] = self.transfers.iter().map(|(node, report)| (node.to_string(), json!(report))).collect();
        document["reasons"] = json!(self.waits);
        document["left_ms"] = json!(self.left.map(|left| left.as_millis() as u64));
        document["bytes_left"] = json!(self.bytes_left);
        document
    }
}

#[cfg(test)]
pub mod tests {
    use kv_core::id::NodeId;

    use super::super::transfers::tests::copying;
    use super::*;
    use crate::rebalance::summary::tests::joining;

    pub fn half() -> Snapshot {
        let waits = vec!["partition 7 waits for node 4 to finish copying".into()];
        let transfers = [(NodeId(4), copying())].into();
        Snapshot {
            change: joining(),
            waits,
            transfers,
            left: Some(Duration::from_secs(75)),
            bytes_left: Some(300 << 20),
        }
    }

    #[test]
    fn steps_are_summed_over_all_stores() {
        assert_eq!(steps(&joining().stores), (18, 32));
    }

    #[test]
    fn json_has_the_same_figures() {
        let document = half().as_json();
        assert_eq!((&document["number"], &document["phases"]["done"]), (&json!(3), &json!(8)));
        assert_eq!((&document["left_ms"], &document["epoch"]), (&json!(75_000), &json!("0.9")));
        assert_eq!(document["transfers"]["4"]["arriving"].as_array().unwrap().len(), 3);
        assert_eq!(document["reasons"].as_array().unwrap().len(), 1);
    }
}
