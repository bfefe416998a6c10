//! Key names in messages. A node runs imports and exports too, and its standard error is its log.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use kv_core::key::Key;

/// It belongs to the process, as standard error does.
static ARE_HIDDEN: AtomicBool = AtomicBool::new(false);

/// Keeps key names out of this process's messages, because a name may be a secret such as a session ID.
pub fn hide() {
    ARE_HIDDEN.store(true, Relaxed);
}

pub fn are_hidden() -> bool {
    ARE_HIDDEN.load(Relaxed)
}

/// The key as a message may show it.
pub fn show(key: &Key) -> String {
    if are_hidden() {
        format!("a key with a name of {} bytes in bucket {}", key.name.len(), key.bucket.escape_ascii())
    } else {
        key.to_string()
    }
}
