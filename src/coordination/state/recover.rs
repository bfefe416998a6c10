//! Forced recovery of the state machine after the majority is lost.

use super::State;
use crate::tree::{GENERATION_MAX, SessionId, generation_of};

/// An invalid generation for a recovery. The state is unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("generation {generation} must be greater than the current one, {present}, and at most {GENERATION_MAX}")]
pub struct GenerationError {
    pub generation: u32,
    pub present: u32,
}

impl State {
    /// The number of forced recoveries so far.
    pub fn generation(&self) -> u32 {
        generation_of(self.tree.revision().0)
    }

    /// Starts a new generation, and returns the sessions that this ends (all of them). The lost majority may have
    /// acknowledged writes that this replica never saw, so revisions, session IDs, versions and sequence numbers skip
    /// past any that it issued.
    ///
    /// # Errors
    /// [`GenerationError`] unless `generation` is higher than the current one.
    pub fn recover(&mut self, generation: u32) -> Result<Vec<SessionId>, GenerationError> {
        let present = self.generation();
        if generation <= present || generation > GENERATION_MAX {
            return Err(GenerationError { generation, present });
        }
        let ended = self.sessions.recover(generation);
        for session in &ended {
            // The replica is stopped, so there are no watches to notify.
            self.tree.remove_owned(*session);
        }
        self.tree.enter(generation);
        Ok(ended)
    }
}
