//! Moves or copies a key to another database, and so between two Raft groups.
//!
//! The client's node, the *origin*, commits these steps in turn:
//!
//! 1. It locks the source and reads its value. From then on, every request that uses the key waits.
//! 2. It delivers the value. The destination stores it together with a *receipt*, which decides the transfer.
//! 3. It [unlocks](Transactions::unlock_source) the source. After a delivery, that deletes the source of a move.
//! 4. It [deletes the receipt](Transactions::delete_receipt), which nobody needs once the lock is gone.
//!
//! No request sees the source between steps 1 and 3, so the whole transfer appears to happen at step 2. The Redis front
//! end has the first two steps, because they need to know the types of values.
//!
//! If the origin fails, the lock becomes overdue, and the source's leader resolves it. It asks the destination to
//! cancel the transfer, which records a receipt that refuses a late delivery, unless the value has arrived. Then it
//! takes step 3 itself. Clocks decide only when that happens, never the outcome.
//!
//! # Left out
//!
//! - An ordinary destination has no receipts, and a resharding copies neither locks nor receipts. A failure can then
//!   leave the key in both databases, but never in neither.
//! - A receipt stays if its origin has failed, because nothing proves that the delivery cannot still arrive. That is 18
//!   bytes for each interrupted transfer.

use futures_util::future::join_all;
use kv_core::bucket::QuorumSize;
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::request::{Failure, Kind, Options};
use kv_core::shard::Shard;
use kv_core::version::Timestamp;
use kv_node::NodeHandle;
use serde::de::DeserializeOwned;

use crate::service::Transactions;
use crate::state::native::NativeStep;
use crate::state::{Lock, Transfer};

impl Transactions {
    /// `version` is that of the locked key. Returns `false` if the source of a delivered move had lost its lock and
    /// has changed or been deleted.
    pub async fn unlock_source(
        &self,
        transfer: &Transfer,
        version: Timestamp,
        is_delivered: bool,
        options: &Options,
    ) -> Result<bool, Failure> {
        let step = NativeStep::Unlock { transfer: transfer.clone().into(), version, is_delivered };
        self.write_in_shard_of(&transfer.source, &step, options).await
    }

    /// The source must have been unlocked, and the delivery must have had its answer or effect.
    pub async fn delete_receipt(&self, transfer: &Transfer) {
        let step = NativeStep::DeleteReceipt(transfer.id);
        // A receipt that stays does no harm.
        let _: Result<(), _> = self.write_in_shard_of(&transfer.destination, &step, &Options::default()).await;
    }

    async fn end_overdue(&self, Lock { transfer, version, .. }: Lock) -> Result<(), Failure> {
        let options = &Options { w: Some(QuorumSize::Quorum), ..Options::default() };
        let mut is_delivered = false;
        if self.node().ring.load().buckets.is_transactional(&transfer.destination.bucket)
            && !mutant!(CancelWithoutReceipt)
        {
            let step = NativeStep::CancelTransfer(transfer.id);
            is_delivered = self.write_in_shard_of(&transfer.destination, &step, options).await?;
        }
        self.unlock_source(&transfer, version, is_delivered, options).await?;
        if is_delivered {
            self.delete_receipt(&transfer).await;
        }
        Ok(())
    }

    async fn write_in_shard_of<T: DeserializeOwned>(
        &self,
        key: &Key,
        step: &NativeStep,
        options: &Options,
    ) -> Result<T, Failure> {
        loop {
            let shard = Shard::of_key(self.node().ring.load().buckets.shards(&key.bucket), &key.name);
            let group = self.group(&key.bucket, shard)?;
            match group.run_with(step, Kind::Write, options, None).await {
                Err(failure) if group.successors(&failure).is_some() => {}
                result => return result.map(|(reply, _)| reply),
            }
        }
    }
}

/// Ends the transfers of overdue locks. After a failure, the leader's next review finds the lock again.
pub(crate) async fn resolve(node: NodeHandle, locks: Vec<Lock>) {
    let Ok(all) = Transactions::of(&node) else { return };
    for result in join_all(locks.into_iter().map(|lock| all.end_overdue(lock))).await {
        if let Err(failure) = result {
            log::debug!("an interrupted MOVE or COPY cannot be ended yet: {failure}");
        }
    }
}
