//! Checks with peers, before serving, that this store is neither rolled back nor a clone.
//!
//! An existing member may serve from its last known ring. But writes acknowledged by a stale copy or a clone would be
//! lost, so it first performs a handshake with every known peer. Unreachable peers do not block the start.

use std::collections::{BTreeMap, BTreeSet};

use kv_coordination::registry;
use kv_storage::StorageError;
use kv_wire::dial::DialError;
use kv_wire::handshake::Refusal;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::ending::CLONE_CONFIRMED_AFTER;
use super::{Bootstrap, BootstrapError, Ending, SharedHome, lock};

/// Handshake results by address, for the peers that responded.
type Answers = BTreeMap<String, Result<(), Refusal>>;

impl Bootstrap {
    /// Probes all known peers, and repeats while any of them reports this store as a clone. If it is a copy, this start
    /// is withdrawn.
    ///
    /// # Errors
    /// [`BootstrapError::Ended`] if a peer refuses the store permanently.
    pub(super) async fn check_with_peers(&mut self) -> Result<(), BootstrapError> {
        let others = self.known_others();
        let (began, mut counts) = (Instant::now(), true);
        loop {
            let answers = self.call(&others).await;
            let refusals =
                || answers.iter().filter_map(|(address, answer)| Some((address.as_str(), answer.as_ref().err()?)));
            if refusals().any(|(_, refusal)| matches!(refusal, Refusal::RolledBack { .. })) {
                // Withdraw now. If the process were killed while waiting, its next start would have a number that no
                // peer has seen, and would pass the check.
                discount(&self.home, &mut counts)?;
            }
            let Some((_, cloned)) = refusals().find(|(_, refusal)| matches!(refusal, Refusal::Cloned { .. })) else {
                let ending = refusals().find_map(|(_, refusal)| Ending::of_refusal(refusal));
                return ending
                    .or_else(|| self.made_apart(&answers, others.len()))
                    .map_or(Ok(()), |ending| Err(ending.into()));
            };
            if began.elapsed() >= CLONE_CONFIRMED_AFTER {
                discount(&self.home, &mut counts)?;
                return Err(Ending::copy(cloned).into());
            }
            self.reception
                .wait_for(format!("waiting for peers to confirm that this data directory is not a clone ({cloned})"));
            self.pause().await;
            sleep(super::embedded::PAUSE).await;
        }
    }

    /// Detects a separately created cluster: most peers belong to it, or a `join` address does. A minority may merely
    /// have taken over members' addresses.
    fn made_apart(&self, answers: &Answers, others: usize) -> Option<Ending> {
        let is_foreign = |answer: &Result<(), Refusal>| matches!(answer, Err(Refusal::OtherCluster { .. }));
        let foreign: Vec<&str> =
            answers.iter().filter(|(_, answer)| is_foreign(answer)).map(|(address, _)| address.as_str()).collect();
        let refusal = answers.values().find(|answer| is_foreign(answer))?.as_ref().err()?;
        let was_sent = self.config.node.join.iter().any(|seed| foreign.contains(&seed.as_str()));
        if was_sent || 2 * foreign.len() > others {
            return Some(Ending::made_apart(&foreign, refusal));
        }
        log::warn!("another cluster is using a member's address ({}): {refusal}", foreign.join(", "));
        None
    }

    /// Peer addresses from the last known ring and the configuration; any of them may be out of date. The `join`
    /// addresses are included so that an attempt to join another cluster is reported.
    pub(super) fn known_others(&self) -> BTreeSet<String> {
        let config = &self.config;
        let ring = lock(&self.home)
            .load_ring()
            .and_then(|content| registry::decode_membership(&content).ok())
            .map(|(ring, _)| ring);
        let members = ring.map(|ring| ring.members).unwrap_or_default();
        let known = members.iter().map(|member| (member.node, &member.address));
        let listed = config.cluster.nodes.iter().map(|node| (node.id, &node.address));
        let mut nodes = Vec::from_iter(known.chain(listed));
        // A copy of a cluster's only node is a cluster of its own. It shares no peer with the original, which may be
        // running at this node's former address.
        if nodes.iter().all(|(node, _)| *node == config.node.id) {
            nodes.clear();
        }
        let addresses = nodes.into_iter().map(|(_, address)| address).chain(&config.node.join);
        addresses.filter(|address| **address != config.node.advertise).cloned().collect()
    }

    async fn call(&self, others: &BTreeSet<String>) -> Answers {
        let mut calls = JoinSet::new();
        for address in others {
            let (join_client, address) = (self.join_client(), address.clone());
            calls.spawn(async move { (join_client.probe(&address).await, address) });
        }
        let mut answers = Answers::new();
        while let Some(called) = calls.join_next().await {
            match called {
                Ok((Ok(_), address)) => _ = answers.insert(address, Ok(())),
                Ok((Err(DialError::Refused(refusal)), address)) => _ = answers.insert(address, Err(refusal)),
                _ => {}
            }
        }
        answers
    }
}

/// Withdraws this start, at most once, so that the next start reuses its number.
fn discount(home: &SharedHome, counts: &mut bool) -> Result<(), StorageError> {
    if std::mem::take(counts) { lock(home).withdraw_start() } else { Ok(()) }
}
