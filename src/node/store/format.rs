//! Raises the format of the data directory before the store gets records that an older release cannot read.

use std::cell::Cell;
use std::sync::{Arc, Mutex, Weak};

use kv_storage::StorageError;
use kv_storage::home::Home;

use crate::cluster::bootstrap::{SharedHome, lock};
use crate::redis::FeatureGate;

pub struct FormatGuard {
    features: Arc<FeatureGate>,
    home: Weak<Mutex<Box<dyn Home>>>,
    /// The directory is known to have at least this format.
    reached: Cell<u64>,
}

impl FormatGuard {
    pub(crate) fn new(features: Arc<FeatureGate>, home: &SharedHome) -> FormatGuard {
        FormatGuard { features, home: Arc::downgrade(home), reached: Cell::new(0) }
    }

    /// Whether [`FormatGuard::raise`] would do nothing.
    pub(super) fn is_current(&self) -> bool {
        self.features.directory_format() <= self.reached.get()
    }

    /// Must succeed before each batch is applied. It waits for the disk once for each new format.
    pub(super) fn raise(&self) -> Result<(), StorageError> {
        let format = self.features.directory_format();
        if format > self.reached.get() {
            let home = self.home.upgrade().ok_or(StorageError::Closed)?;
            lock(&home).raise_format(format)?;
            self.reached.set(format);
        }
        Ok(())
    }
}
