//! The conditions that force a node to stop or restart, and how its data directory is prepared for the restart.

use std::time::Duration;

use kv_coordination::registry::{Verdict, discard_membership};
use kv_core::id::{NodeId, StoreId};
use kv_storage::StorageError;
use kv_storage::home::Home;
use kv_wire::handshake::Refusal;
use tokio::sync::watch;
use tokio::time::Instant;

/// A clone is refused for as long as the original runs. A restarted store is refused only until its old links time out,
/// which takes less than this.
pub(super) const CLONE_CONFIRMED_AFTER: Duration = Duration::from_secs(15);
/// Refusals further apart than this are treated as unrelated.
const REFUSAL_GAP_MAX: Duration = Duration::from_secs(5);

/// Why a node must stop or restart.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Ending {
    /// The store is an old copy and may have lost acknowledged writes. Its data is quarantined, and the node restarts
    /// with an empty store.
    #[error(
        "store {store} was rolled back: the cluster has seen a later start of it ({seen}). Its data is quarantined, \
         not merged, and the node restarts with an empty store"
    )]
    RolledBack {
        store: StoreId,
        /// The latest start number that the cluster has seen.
        seen: u64,
    },
    /// The coordination service was forcibly recovered. The node rejoins it and keeps its data.
    #[error(
        "the coordination service was forcibly recovered and is at generation {generation}; this node is rejoining it"
    )]
    Recovered { generation: u32 },
    /// The coordination service has continued from old volume snapshots, and contradicts this node's metadata. The node
    /// rejoins it and keeps its data.
    #[error(
        "the coordination service lacks metadata that this node has, as after a restore of volume snapshots; this \
         node is rejoining it"
    )]
    Diverged,
    /// The store or the coordination log failed when the disk filled up, and there is free space again.
    #[error("the disk has free space again; this node is restarting to reopen its storage and accept writes")]
    RoomAgain,
    /// The node has handed off all its data and left the ring.
    #[error(
        "node {node} has left the cluster and can be shut down: its store {store} has no partitions and no data. If \
         restarted, it joins as a new node"
    )]
    Left { store: StoreId, node: NodeId },
    /// A disk was mounted over the data directory before the node served anything. The node restarts with that disk.
    #[error("a disk was mounted over the data directory; the node is restarting with that disk")]
    Covered,
    /// An operator must intervene.
    #[error("{0}")]
    GiveUp(String),
}

impl Ending {
    /// Prepares the data directory for a restart. `fresh` is a random ID to use if the store is replaced. Returns
    /// `false`, leaving the directory untouched, if the node must not restart.
    ///
    /// The storage engine and the coordination database must be closed first.
    pub fn make_ready(&self, home: &mut dyn Home, fresh: StoreId) -> Result<bool, StorageError> {
        match self {
            Ending::RolledBack { .. } => home.set_aside_old_copy(fresh)?,
            // The Raft replica discards its own state, if necessary.
            Ending::Diverged => home.save_ring(&discard_membership(&home.load_ring().unwrap_or_default()))?,
            Ending::Recovered { generation } => home.rejoin_coordination(*generation)?,
            Ending::RoomAgain | Ending::Covered => {}
            Ending::Left { .. } | Ending::GiveUp(_) => return Ok(false),
        }
        Ok(true)
    }

    /// Logs the reason at a level that matches its severity.
    pub fn tell(&self) {
        match self {
            Ending::Left { .. } | Ending::Covered => log::info!("{self}"),
            Ending::RoomAgain => log::warn!("{self}"),
            Ending::RolledBack { .. } | Ending::Recovered { .. } | Ending::Diverged | Ending::GiveUp(_) => {
                log::error!("{self}")
            }
        }
    }

    /// Appends a summary of the store's contents to a `GiveUp` reason, so that an operator knows what is at stake.
    pub fn with_holdings(self, home: &mut dyn Home) -> Ending {
        match self {
            Ending::GiveUp(reason) => Ending::GiveUp(format!("{reason}. {}", home.holdings())),
            other => other,
        }
    }

    /// The nodes at `addresses` belong to a different cluster with the same name.
    pub(super) fn made_apart(addresses: &[&str], refusal: &Refusal) -> Ending {
        Ending::GiveUp(format!(
            "{}: {refusal}. Nothing here was changed. To keep this data directory's cluster, stop the nodes of the \
             other cluster, check that every node's disk is mounted, and start them again. If only this disk is left, \
             run `kv-server recover`",
            addresses.join(", ")
        ))
    }

    /// Maps a handshake refusal to a final outcome. `None` means retry.
    pub(super) fn of_refusal(refusal: &Refusal) -> Option<Ending> {
        match refusal {
            Refusal::RolledBack { store, seen } => Some(Ending::RolledBack { store: *store, seen: *seen }),
            Refusal::Recovered { generation } => Some(Ending::Recovered { generation: *generation }),
            Refusal::Replaced { by, .. } => Some(Ending::GiveUp(format!(
                "{refusal}. The cluster never takes a replaced store back, whatever it holds. Nothing here was \
                 changed. To use store {by}, set data_dir to its directory or unmount the disk that hides it"
            ))),
            // On a Raft link, only a forgotten store gets this refusal.
            Refusal::NotAMember { store } => Some(Verdict::Forgotten { store: *store }.into()),
            // Other refusals may only mean that another process now has a member's address.
            _ => None,
        }
    }

    /// The outcome once this store is confirmed to be a clone.
    pub(super) fn copy(refusal: &Refusal) -> Ending {
        Ending::GiveUp(format!("{refusal}. Give this node its own ID and data directory"))
    }
}

impl From<Verdict> for Ending {
    fn from(verdict: Verdict) -> Ending {
        match verdict {
            Verdict::RolledBack { store, seen, .. } => Ending::RolledBack { store, seen },
            Verdict::Left { store, node } => Ending::Left { store, node },
            verdict => Ending::GiveUp(verdict.to_string()),
        }
    }
}

/// Waits for a peer refusal that retrying cannot change.
pub async fn refused_for_good(mut refused: watch::Receiver<Option<Refusal>>) -> Ending {
    let mut copy: Option<(Instant, Instant)> = None;
    loop {
        if refused.changed().await.is_err() {
            return std::future::pending().await;
        }
        let refusal = refused.borrow_and_update().clone();
        let Some(refusal) = refusal else { continue };
        if let Some(ending) = Ending::of_refusal(&refusal) {
            return ending;
        }
        if let Refusal::Cloned { .. } = refusal {
            let now = Instant::now();
            let first = copy.filter(|(_, last)| now - *last < REFUSAL_GAP_MAX).map_or(now, |(first, _)| first);
            if now - first >= CLONE_CONFIRMED_AFTER {
                return Ending::copy(&refusal);
            }
            copy = Some((first, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, timeout};

    use super::*;

    fn cloned() -> Option<Refusal> {
        Some(Refusal::Cloned { store: StoreId(1), address: "a:1".into() })
    }

    async fn told(said: &watch::Sender<Option<Refusal>>, every: Duration, times: u32) -> Option<Ending> {
        let refused = said.subscribe();
        let waiting = tokio::spawn(refused_for_good(refused));
        for _ in 0..times {
            tokio::task::yield_now().await;
            said.send_replace(cloned());
            tokio::task::yield_now().await;
            advance(every).await;
        }
        timeout(Duration::from_millis(1), waiting).await.ok().and_then(Result::ok)
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_refusals_confirm_a_clone() {
        let said = watch::channel(None).0;
        assert_eq!(told(&said, Duration::from_secs(1), 10).await, None);
        assert!(matches!(told(&said, Duration::from_secs(1), 20).await, Some(Ending::GiveUp(_))));
        assert_eq!(told(&said, Duration::from_secs(60), 20).await, None, "each is about another restart");
    }

    #[test]
    fn a_node_that_left_can_be_shut_down() {
        let ending = Ending::from(Verdict::Left { store: StoreId(1), node: NodeId(4) });
        assert_eq!(ending, Ending::Left { store: StoreId(1), node: NodeId(4) });
        assert!(ending.to_string().contains("node 4 has left the cluster and can be shut down"), "{ending}");
    }

    #[tokio::test(start_paused = true)]
    async fn one_refusal_confirms_a_rollback() {
        let said = watch::channel(None).0;
        let waiting = tokio::spawn(refused_for_good(said.subscribe()));
        said.send_replace(Some(Refusal::RolledBack { store: StoreId(1), seen: 7 }));
        assert_eq!(waiting.await.unwrap(), Ending::RolledBack { store: StoreId(1), seen: 7 });
    }
}
