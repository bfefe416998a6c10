//! Runs requests while the shard cannot commit anything.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kv_core::id::StoreId;

use super::run_step;
use crate::state::cache::Cache;
use crate::state::strings::Strings;
use crate::state::{Abort, Input, LeaderRequest, Progress, Settings, SharedLayers, Transaction};

/// Remembers the cursors of `SCAN` from one request to the next.
#[derive(Default)]
pub struct ReadOnlyExecutor {
    cursors: Option<Cache>,
}

impl ReadOnlyExecutor {
    /// Runs the first steps of a request on a [pinned](SharedLayers::pin) view, for as long as they have no effect.
    /// Fails with [`Abort::DiskFull`] if the first one has an effect.
    pub fn run(
        &mut self,
        origin: StoreId,
        request: &LeaderRequest,
        settings: Arc<Settings>,
        view: &Arc<SharedLayers>,
        input: Input,
        seed: u64,
    ) -> Result<Bytes, Abort> {
        let mut transaction = Transaction::new(settings, view.clone(), seed);
        if let Some(cursors) = self.cursors.take() {
            transaction.cursors = cursors;
        }
        transaction.header = view.lock().header();
        transaction.set_input(input);
        transaction.follow_clock();
        let result = run_steps(origin, request, &mut transaction);
        self.cursors = Some(transaction.cursors);
        result
    }
}

fn run_steps(origin: StoreId, request: &LeaderRequest, transaction: &mut Transaction) -> Result<Bytes, Abort> {
    let turn_end = transaction.turn_end();
    let mut replies = BytesMut::new();
    for step in Strings(request.steps.clone()) {
        let start = replies.len();
        let _limit = transaction.limit_step(origin, request);
        match run_without_effect(request, step, transaction, &mut replies) {
            Ok(()) => {}
            Err(abort) if start == 0 => return Err(abort),
            Err(_) => return Ok(replies.freeze().slice(..start)),
        }
        if replies.len() >= transaction.settings.batch_bytes_max() || transaction.is_past(turn_end) {
            break;
        }
    }
    Ok(replies.freeze())
}

/// A failure needs no rollback, because it ends the use of the view.
fn run_without_effect(
    request: &LeaderRequest,
    step: Bytes,
    transaction: &mut Transaction,
    replies: &mut BytesMut,
) -> Result<(), Abort> {
    transaction.begin();
    transaction.contain(|transaction| {
        let progress = run_step(request, step, transaction, replies)?;
        let has_effect = transaction.commit()? || transaction.layers.lock().open_bytes() > 0;
        if has_effect || !matches!(progress, Progress::Done) { Err(Abort::DiskFull) } else { Ok(()) }
    })
}
