//! Sends a copier's steps to one child, in order and each until it has an answer.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use kv_core::request::Failure;
use tokio::time::sleep;

use super::copier::Stop;
use super::survey::CopyProgress;
use crate::group::Group;
use crate::state::Totals;
use crate::state::native::NativeStep;
use crate::state::resharding::{CopyReply, CopyStep};

const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) struct ChildSender {
    pub group: Arc<Group>,
    sequence: u64,
    /// After the last step.
    pub totals: Totals,
}

impl ChildSender {
    pub fn new(group: Arc<Group>) -> ChildSender {
        ChildSender { group, sequence: 0, totals: Totals::default() }
    }

    pub async fn send(&mut self, step: CopyStep, progress: &RefCell<CopyProgress>) -> Result<(), Stop> {
        let step = NativeStep::Copy(CopyStep { sequence: self.sequence, ..step }.into());
        let name = self.group.shard().index;
        loop {
            match self.group.run_step(&step, None).await {
                Ok(CopyReply::Applied(totals)) => {
                    self.sequence += 1;
                    self.totals = totals;
                    return Ok(());
                }
                Ok(CopyReply::Superseded) => return Err(Stop::Restart(format!("new shard {name} has another copy"))),
                Ok(CopyReply::Final) => return Err(Stop::Restart(format!("new shard {name} is sealed"))),
                Err(Failure::Invalid(reason)) => return Err(Stop::Fail(format!("new shard {name}: {reason}"))),
                Err(failure) => progress.borrow_mut().waits_for = Some(format!("new shard {name}: {failure}")),
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
