//! Runs the long searches, on other threads and without the shard's lock.
//!
//! A search starts once its request could have been answered. The committed state then has every write that precedes
//! it, whether or not the replica still leads.

use std::sync::Arc;
use std::time::Duration;

use kv_core::request::Failure;
use tokio::time::{sleep, timeout};

use super::Requester;
use super::replies::applied_index;
use crate::message::{Executed, Response};
use crate::raft::RaftReplica;
use crate::state::{Abort, DeferredRead, Outcome, Requester as _};

/// Lets writes and checkpoints overlap a search in a simulation.
const SIMULATED_DURATION: Duration = Duration::from_millis(100);

pub(super) async fn run(replica: Arc<RaftReplica>, requester: Requester, read: Box<DeferredRead>) {
    let host = &replica.storage.host;
    let settings = read.settings.clone();
    let outcome = match timeout(settings.time_max(), host.shared.searches.acquire()).await {
        _ if requester.is_closed() => return,
        Ok(_permit) => {
            let view = replica.machine.layers.pin();
            if !host.node().env.has_threads() {
                sleep(SIMULATED_DURATION).await;
            }
            let result = host.blocking(move || read.run(&view?)).await;
            // A replica that was discarded may have lost keys. The origin sends the request again.
            if replica.storage.is_closed() {
                return;
            }
            if let Err(Abort::Read(error)) = &result {
                replica.storage.report_read_error(error);
            }
            result.map_or_else(|abort| abort.into_outcome(&settings), Outcome::Replies)
        }
        Err(_) => {
            let reason = "it is busy with other long searches; try again".into();
            Outcome::Failed(Failure::Unavailable { node: settings.node, reason }.into())
        }
    };
    let index = applied_index(&replica);
    requester.respond(Response::Executed(Executed { outcome, index, receivers: vec![], holders: vec![] }));
}
