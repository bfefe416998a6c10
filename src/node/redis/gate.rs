//! The feature gate of collections. A release before 0.1.2 would serve their bytes as strings, or store a root without
//! its pages. This node refuses such nodes, but a node of 0.1.2 would pass collections on to them.
//!
//! A node enables collections once each of its peers has completed a handshake, or once a peer reports that. The
//! decision is stored and final. A node of 0.1.2 that learns of it ends its links with older releases.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_storage::{Batch, Engine, Space, StorageError};

use crate::env::{Moment, now};

/// In [`Space::Meta`]; present once collections are enabled.
const KEY: &[u8] = b"collections-enabled";
/// How long a new node may need to reach all its peers.
const STARTUP_TIME: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(20);

pub struct FeatureGate {
    is_enabled: AtomicBool,
    is_unsaved: AtomicBool,
    started: Moment,
}

impl FeatureGate {
    pub fn load(engine: &dyn Engine) -> Result<FeatureGate, StorageError> {
        let is_enabled = match engine.get(Space::Meta, KEY) {
            // Any peer restores it.
            Err(StorageError::Corrupt { .. }) => false,
            found => found?.is_some(),
        };
        Ok(FeatureGate { is_enabled: is_enabled.into(), is_unsaved: false.into(), started: now() })
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Returns whether that is news.
    pub fn enable(&self) -> bool {
        let is_news = !self.is_enabled() && !self.is_enabled.swap(true, Ordering::Relaxed);
        if is_news {
            self.is_unsaved.store(true, Ordering::Relaxed);
        }
        is_news
    }

    /// Adds the decision to a batch, once.
    pub fn save(&self, batch: &mut Batch) {
        if self.is_unsaved.load(Ordering::Relaxed) && self.is_unsaved.swap(false, Ordering::Relaxed) {
            batch.put(Space::Meta, KEY, &b"1"[..]);
        }
    }

    /// Gives a node that has just started the time to connect to its peers.
    pub async fn settled(&self) {
        while !self.is_enabled() && self.started.elapsed() < STARTUP_TIME {
            tokio::time::sleep(POLL).await;
        }
    }
}
