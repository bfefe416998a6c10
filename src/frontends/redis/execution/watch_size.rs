//! Bounds the memory of a connection's watched keys.

use crate::error::{CommandError, CommandResult};
use crate::store::Client;

/// A watched key's share of the map and of the allocator's bookkeeping.
const KEY_OVERHEAD_BYTES: usize = 256;

#[derive(Default)]
pub struct WatchSize(usize);

impl WatchSize {
    pub fn add_key(&mut self, bytes: usize, client: &Client) -> CommandResult<()> {
        self.0 += KEY_OVERHEAD_BYTES + bytes;
        if self.0 > client.limits().message_bytes_max as usize {
            return Err(CommandError::other("too many watched keys (limits.message_bytes_max)"));
        }
        Ok(())
    }
}
