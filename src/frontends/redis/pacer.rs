//! Tells a long loop over commands when to yield to the event loop.

/// A few hundred small commands.
const BYTES_PER_TURN: usize = 128 << 10;
const ITEM_BYTES: usize = 256;

#[derive(Default)]
pub struct Pacer {
    spent: usize,
}

impl Pacer {
    /// Counts one item of this size.
    pub fn spend(&mut self, bytes: usize) {
        self.spent += ITEM_BYTES + bytes;
    }

    /// Returns whether the turn is used up, and if so begins the next one.
    pub fn should_yield(&mut self) -> bool {
        let is_spent = self.spent >= BYTES_PER_TURN;
        if is_spent {
            self.spent = 0;
        }
        is_spent
    }

    pub async fn pace(&mut self, bytes: usize) {
        self.spend(bytes);
        if self.should_yield() {
            tokio::task::yield_now().await;
        }
    }
}
