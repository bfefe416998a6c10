//! Pauses the writes of other clients to a key, for a command that reads it and later writes it.

use std::sync::atomic::Ordering;

use kv_core::access::Right;
use kv_core::key::Key;
use kv_core::request::{Condition, Failure};
use kv_node::actors::coordinator::HOLD_TIMEOUT;
use kv_wire::peer::{Hold, HoldAction};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::channel::RequestOrder;
use super::client::Client;
use super::program::Program;
use crate::error::CommandResult;

const RENEWALS_PER_TIMEOUT: u32 = 8;

impl Client {
    /// Runs `body` with a client whose writes to `key` are the only ones that its queue executes. That is a best
    /// effort: without a healthy primary, `body` runs anyway.
    ///
    /// To avoid a deadlock, `body` may write or hold only keys that are greater than `key` or held already.
    pub async fn holding<T>(&self, key: &Key, body: impl AsyncFnOnce(&Client) -> CommandResult<T>) -> CommandResult<T> {
        let token = self.hold.map_or_else(|| self.new_token(), |hold| hold.token);
        let with = |action| Client { hold: Some(Hold { token, action }), ..self.clone() };
        if let Err(failure) = with(HoldAction::Acquire).change_hold(key).await
            && !(failure.may_succeed_elsewhere() || failure.outcome_unknown())
        {
            return Err(failure.into());
        }
        let (user, renewer) = (with(HoldAction::Use), with(HoldAction::Renew));
        let renew = async {
            loop {
                sleep(HOLD_TIMEOUT / RENEWALS_PER_TIMEOUT).await;
                let _ = renewer.change_hold(key).await;
            }
        };
        let result = tokio::select! {
            biased;
            result = body(&user) => result,
            never = renew => never,
        };
        // If this fails, the hold times out.
        let _ = with(HoldAction::Release).change_hold(key).await;
        result
    }

    async fn change_hold(&self, key: &Key) -> Result<(), Failure> {
        let nothing = Program::Commands(vec![]).to_change();
        self.edit_via(RequestOrder::OrderedWith(Right::Write), key, &Condition::Always, &nothing).await.map(drop)
    }

    /// A number that no other command in the cluster gets.
    pub fn new_token(&self) -> u64 {
        let (start, count) = (&self.node().start, self.channel.shared.hold_tokens.fetch_add(1, Ordering::Relaxed));
        xxh3_64_with_seed(format!("{start:?}").as_bytes(), count)
    }
}
