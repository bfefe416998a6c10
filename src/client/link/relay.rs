//! Reaches a member through another node if its advertised address does not work from here.

use std::time::Duration;

use kv_core::id::{NodeId, StoreId};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::connection::{ConnectOptions, Connection, DialPath, dial_with_fallback};

/// The second route to a member.
#[derive(Clone)]
pub(crate) struct Relay {
    /// An address at which some node of the cluster has answered.
    pub via: String,
    /// How long the direct route is tried alone.
    pub head_start: Duration,
    pub node: NodeId,
    pub store: StoreId,
}

impl Relay {
    /// Returns the first connection that either route yields.
    pub(super) async fn dial(&self, address: &str, options: &ConnectOptions) -> Result<Connection, String> {
        let direct_failed = Notify::new();
        let direct = async {
            let reason = match dial_with_fallback(DialPath::Direct(address), options).await {
                Ok(connection) if connection.store == self.store => return Err(connection),
                // On this side of a tunnel, the address may even belong to another cluster with the same name.
                Ok(_) => "another node answers at this address".into(),
                Err(reason) => reason,
            };
            direct_failed.notify_one();
            Ok(reason)
        };
        let relayed = async {
            _ = timeout(self.head_start, direct_failed.notified()).await;
            dial_with_fallback(DialPath::Relayed(self), options).await.map_or_else(Ok, Err)
        };
        // The results are inverted, so that the first success cancels the other attempt.
        match tokio::try_join!(direct, relayed) {
            Err(connection) => Ok(connection),
            Ok((direct, relayed)) => Err(format!("{direct}; through {}: {relayed}", self.via)),
        }
    }
}
