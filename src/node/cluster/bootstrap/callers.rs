//! Tracks which stores have open peer links, to detect a second process running on a clone of a data directory.
//!
//! Only data links count. They carry heartbeats, so a dead one is noticed within seconds.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use kv_core::id::{Start, StoreId};
use kv_core::sync::lock;
use kv_wire::handshake::Refusal;

/// The stores with open links, each with the start that opened them.
#[derive(Clone, Default)]
pub struct Callers(Arc<Mutex<BTreeMap<StoreId, Caller>>>);

struct Caller {
    start: Start,
    from: String,
    links: usize,
}

/// A guard for one open link. Drop it when the link closes.
pub struct Present {
    callers: Callers,
    store: StoreId,
}

impl Callers {
    /// Fails with [`Refusal::Cloned`] while another start of the same store has an open link. After a crash this can
    /// last until the old link times out, so a refused node retries for a while.
    pub fn check(&self, start: Start) -> Result<(), Refusal> {
        match lock(&self.0).get(&start.store) {
            Some(caller) if caller.start != start => {
                Err(Refusal::Cloned { store: start.store, address: caller.from.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Registers a link from `start` at address `from`. Fails like [`Callers::check`].
    pub fn enter(&self, start: Start, from: &str) -> Result<Present, Refusal> {
        self.check(start)?;
        let mut callers = lock(&self.0);
        let caller = callers.entry(start.store).or_insert_with(|| Caller { start, from: from.to_owned(), links: 0 });
        caller.links += 1;
        Ok(Present { callers: self.clone(), store: start.store })
    }
}

impl Drop for Present {
    fn drop(&mut self) {
        let mut callers = lock(&self.callers.0);
        if let Some(caller) = callers.get_mut(&self.store) {
            caller.links -= 1;
            if caller.links == 0 {
                callers.remove(&self.store);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(number: u64, nonce: u64) -> Start {
        Start { store: StoreId(1), number, nonce }
    }

    #[test]
    fn a_clone_is_refused_while_the_original_is_connected() {
        let callers = Callers::default();
        let (first, second) = (callers.enter(start(5, 1), "a:1").unwrap(), callers.enter(start(5, 1), "a:1").unwrap());
        let cloned = || Refusal::Cloned { store: StoreId(1), address: "a:1".into() };
        assert_eq!(callers.enter(start(6, 2), "b:1").err(), Some(cloned()));
        assert_eq!(callers.enter(start(5, 2), "b:1").err(), Some(cloned()));
        drop(first);
        assert_eq!(callers.enter(start(6, 2), "b:1").err(), Some(cloned()));
        drop(second);
        assert!(callers.enter(start(6, 2), "b:1").is_ok());
    }
}
