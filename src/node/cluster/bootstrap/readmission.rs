//! Brings back a member that the Raft leader does not contact.
//!
//! After a forced recovery, or a return to old volume snapshots, the coordination service may not know a store that
//! joined later. That store asks to be admitted again, and keeps its data. A node that keeps running during a forced
//! recovery also learns of it here, because its Raft replica calls only the former voters. So does a learner that was
//! rolled back or forgotten, which calls only its former leader.

use std::sync::Arc;
use std::time::Duration;

use kv_coordination::nookeeper::Nookeeper;
use kv_wire::dial::DialError;
use kv_wire::handshake::Keeper;
use kv_wire::join::{Join, Joined};
use tokio::time::sleep;

use super::join_client::JoinClient;
use super::{Bootstrap, Ending, Reception};

/// The silence of the leader after which the node asks its peers, and the pause between rounds.
const INTERVAL: Duration = Duration::from_secs(5);

struct Readmission {
    nookeeper: Nookeeper,
    reception: Arc<Reception>,
    client: JoinClient,
    join: Join,
}

impl Bootstrap {
    pub(super) fn start_readmission(&self, nookeeper: &Nookeeper) {
        let mut addresses = self.known_others();
        let readmission = Readmission {
            nookeeper: nookeeper.clone(),
            reception: self.reception.clone(),
            client: self.join_client(),
            join: self.join(),
        };
        self.thread.spawn(async move {
            loop {
                sleep(INTERVAL).await;
                let status = readmission.nookeeper.status();
                let peers = status.voters.into_iter().chain(status.learners).filter(|(id, _)| *id != status.own);
                addresses.extend(peers.map(|(_, endpoint)| endpoint.address));
                for address in &addresses {
                    if !readmission.is_needed() || readmission.ask(address).await {
                        break;
                    }
                }
            }
        });
    }
}

impl Readmission {
    fn is_needed(&self) -> bool {
        self.nookeeper.status().leader_heard_ms.is_none_or(|ago_ms| Duration::from_millis(ago_ms) >= INTERVAL)
    }

    /// Returns true if there is no need to ask other peers.
    async fn ask(&self, address: &str) -> bool {
        let own = &self.client.keeper;
        // A join request names no cluster, so a handshake as a member must first show that this is the right one.
        match self.client.probe(address).await {
            Ok(peer) if peer.cluster == own.cluster && peer.generation == own.generation => {}
            Err(DialError::Refused(refusal)) if Ending::of_refusal(&refusal).is_some() => {
                self.nookeeper.note_refusal(refusal);
                return true;
            }
            _ => return false,
        }
        let joiner = JoinClient { keeper: Keeper { cluster: None, ..own.clone() }, ..self.client.clone() };
        // A peer that lists this store admits it without a write, but may be as outdated as this node.
        if let Ok(Joined::NotYet { reason } | Joined::Refused { reason }) = joiner.ask(address, &self.join).await {
            self.reception.wait_for_a_hand(format!("waiting for the cluster to admit this store again ({reason})"));
        }
        false
    }
}
